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


class NoServersError(UnreachableError):
    """No local server is known that could forward the request."""

    def __init__(self) -> None:
        SvcmeshError.__init__(self, "No known Consul servers")


class NotDoneError(SvcmeshError):
    """One attempt of a write has had no effect, and will have none."""
