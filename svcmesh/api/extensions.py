"""Extension points of the HTTP API. The agent supplies the implementations."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Protocol

from svcmesh.net.http.messages import HandlerResult, Request, RequestHandler

if TYPE_CHECKING:
    from svcmesh.store.forwarding.archive import SnapshotArchive


class Upstream(Protocol):
    """The Consul cluster that handles some API requests for this agent in coexistence mode."""

    @property
    def is_authoritative(self) -> bool:
        """True while the upstream, not the local cluster, holds this datacenter's state."""

    @property
    def needs_registration_tokens(self) -> bool:
        """True if services and checks must keep the token that they were registered with."""

    @property
    def datacenters(self) -> Iterable[str]:
        """The other datacenters that are reachable through the upstream."""

    def forward(
        self,
        request: Request,
        path: str,
        params: Mapping[str, list[str]],
        secret: str,
        handle_locally: RequestHandler,
    ) -> Awaitable[HandlerResult] | None:
        """Start forwarding `request`, or return None if this agent should handle it.

        `secret` is the request's ACL token. The upstream calls `handle_locally` if it stops being
        responsible for a request that it has accepted.

        Raises:
            ApiError: The request is rejected.
        """

    def stats(self) -> Mapping[str, Mapping[str, int]]:
        """Return additional groups of counters for `/v1/agent/self`."""


class SnapshotConverter(Protocol):
    """Converts a Consul snapshot to svcmesh's format, so that it can be restored."""

    def __call__(
        self, archive: SnapshotArchive, skipped: Collection[str], note: Callable[[str], None]
    ) -> SnapshotArchive:
        """Convert `archive` without the record types in `skipped`. Blocks.

        Calls `note` with a message for anything that the conversion changes or drops.

        Raises:
            ArchiveError: The snapshot is invalid, or contains records that cannot be restored.
            OSError: A temporary file cannot be written.
        """
