"""What one agent knows of the mesh: a server by its store, any other by its copy."""

from collections.abc import Callable
from typing import Protocol

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.events import holds_within
from svcmesh.mesh.table import MeshTable


class MeshUnknownError(SvcmeshError):
    """Nothing is known of the mesh here, and nobody can be asked. The text says why."""

    http_status = 500


class MeshState(Protocol):
    """Where decisions and certificates come from."""

    @property
    def table(self) -> MeshTable:
        """All that is known; another object after a snapshot was restored."""

    @property
    def age_s(self) -> float:
        """So long ago it was last sure to be what servers have."""

    async def use(self, service: str = "", token: str = "") -> MeshTable:
        """All that is known, once that is something.

        Args:
            service: Whose callers are to be judged by it; empty: nobody's.
            token: By whose right, if others have to be asked about them.

        Raises:
            MeshUnknownError: It is nothing yet.
        """

    def watch(self, on_change: Callable[[], None]) -> Callable[[], object]:
        """Call `on_change` once, at the next change; what is returned has it forgotten."""


async def wait_for(
    known: MeshState, is_news: Callable[[MeshTable], bool], *, wait_s: float
) -> None:
    """Return when `is_news` says so, or when `wait_s` is over."""
    await holds_within(lambda: is_news(known.table), wait_s, known.watch)
