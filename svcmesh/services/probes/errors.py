"""The error that probes and their connections raise."""


class ProbeError(Exception):
    """A probe failed. The message becomes the check's output."""
