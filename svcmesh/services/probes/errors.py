"""The error that probes and their connections raise."""

from svcmesh.errors import SvcmeshError


class ProbeError(SvcmeshError):
    """A probe failed. The message becomes the check's output."""
