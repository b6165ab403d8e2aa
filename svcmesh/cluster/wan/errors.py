"""Errors for requests that cannot reach a remote datacenter."""

from svcmesh.errors import SvcmeshError


class NoPathError(SvcmeshError):
    """The requested datacenter is unknown. The request had no effect."""

    def __init__(self) -> None:
        super().__init__("No path to datacenter")


class UnreachableError(SvcmeshError):
    """The datacenter is known, but none of its servers responds. The request had no effect."""

    def __init__(self) -> None:
        super().__init__("Remote DC has no server currently reachable")
