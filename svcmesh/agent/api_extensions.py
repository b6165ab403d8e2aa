"""The migration features that every agent's HTTP API offers. Each is imported on first use."""

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from svcmesh.api.common.endpoints import Endpoints
from svcmesh.api.routes import LazyRoutes

if TYPE_CHECKING:
    from svcmesh.migration.cutover.rpc import CutoverRpc
    from svcmesh.store.forwarding.archive import SnapshotArchive


def cutover_routes(calls: "CutoverRpc | None") -> LazyRoutes:
    """Return the endpoints for the store cutover. If `calls` is None, they respond with 400."""

    def add_routes(endpoints: Endpoints) -> None:
        from svcmesh.migration.cutover.endpoints import add_routes

        add_routes(endpoints, calls)

    prefixes = ("/v1/agent/store-move", "/v1/agent/store-return")
    return LazyRoutes(prefixes, "svcmesh.migration.cutover.endpoints", add_routes)


def convert_consul_snapshot(
    archive: "SnapshotArchive", skipped: Collection[str], note: Callable[[str], None]
) -> "SnapshotArchive":
    """Implement `svcmesh.api.extensions.SnapshotConverter` for Consul snapshots."""
    from svcmesh.migration.snapshot.conversion import convert_untrusted

    return convert_untrusted(archive, skipped, note=note, note_dropped=note)
