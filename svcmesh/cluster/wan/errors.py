"""Why another data center cannot be asked."""

from svcmesh.errors import SvcmeshError


class NoPathError(SvcmeshError):
    """No data center of this name is known. Nothing was done."""

    def __init__(self) -> None:
        super().__init__("No path to datacenter")


class UnreachableError(SvcmeshError):
    """The data center is known, but none of its servers answers. Nothing was done."""

    def __init__(self) -> None:
        super().__init__("Remote DC has no server currently reachable")
