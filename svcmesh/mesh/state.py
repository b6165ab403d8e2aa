"""The interface to an agent's mesh state: the store on a server, a replica elsewhere."""

from collections.abc import Callable
from typing import Protocol

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.events import is_true_within
from svcmesh.mesh.table import MeshTable


class MeshUnknownError(SvcmeshError):
    """This agent lacks the mesh state that it needs, and cannot fetch it."""

    http_status = 500


class MeshState(Protocol):
    """Read access to the CA, intentions and configuration entries."""

    @property
    def table(self) -> MeshTable:
        """The current records. The object is replaced after a snapshot restore."""

    @property
    def age_s(self) -> float:
        """The seconds since the state was last confirmed to match the servers'."""

    async def use(self, service: str = "", token: str = "") -> MeshTable:
        """Return the mesh records, waiting for the initial state if necessary.

        Args:
            service: The destination whose intentions are needed; empty if none are.
            token: The ACL token to use if those intentions must be fetched.

        Raises:
            MeshUnknownError: No state is available yet.
        """

    def watch(self, on_change: Callable[[], None]) -> Callable[[], object]:
        """Call `on_change` once, at the next change. Return a function that cancels."""


async def wait_for(
    known: MeshState, condition: Callable[[MeshTable], bool], *, wait_s: float
) -> None:
    """Wait up to `wait_s` until `condition` is true of the mesh table."""
    await is_true_within(lambda: condition(known.table), wait_s, known.watch)
