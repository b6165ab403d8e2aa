"""A server's side of an exchange."""

from collections.abc import Awaitable, Callable

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.confirmation.messages import (
    BROADCAST_S,
    Confirmation,
    ConfirmRecords,
    Exchange,
    Membership,
    SaveRecords,
)
from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.messages import Summary
from svcmesh.catalog.view.create_order import CreateOrder
from svcmesh.errors import StorageError
from svcmesh.net.rpc import RpcMethods

VerifyLeadership = Callable[[], Awaitable[bool]]
"""Returns whether this server is the leader, and has synced with the others since its election."""


class ConfirmationEndpoint:
    def __init__(
        self, catalog: Catalog, members: Membership, verify_leadership: VerifyLeadership | None
    ) -> None:
        self._catalog, self._verify_leadership = catalog, verify_leadership
        self._members, self._versions = members, catalog.replica.versions
        self.order = CreateOrder(catalog.view)

    @property
    def methods(self) -> RpcMethods:
        return {**ConfirmRecords.handled_by(self._handle), **SaveRecords.handled_by(self._save)}

    async def is_leader(self) -> bool:
        """Return whether this agent is the leader, and has all confirmed writes."""
        verify = self._verify_leadership
        return verify is not None and self._catalog.is_ready and await verify()

    async def _handle(self, request: ConfirmRecords, _: float) -> Confirmation:
        origin, exchange = Origin(request.origin_id, request.epoch), request.exchange
        offered = (Summary(True, origin, request.wanted, 0, 0, 0), *exchange.nodes)
        writers = [summary.origin.node_id for summary in exchange.nodes]
        if not await self._catalog.wait_for_records(offered, writers, BROADCAST_S):
            if not self._versions.has((), writers):
                # This server has missed a writer's join, and accepts no records from a non-member.
                self._members.sync_soon()
            return Confirmation(missing=self._catalog.wants(offered))
        # Checked after the records have arrived, so that any later leader finds them here.
        is_leader = exchange.needs_leader and await self.is_leader()
        return self._confirm(origin.node_id, exchange, is_leader=is_leader)

    def _confirm(self, node_id: NodeId, exchange: Exchange, *, is_leader: bool) -> Confirmation:
        newer = [] if exchange.buckets is None else self._versions.differing(exchange.buckets)
        if newer and not exchange.reads_all:
            hosts = self.order.hosts(node_id, exchange.claims)
            newer = [one for one in newer if not one.is_external and one.origin.node_id in hosts]
        return Confirmation(
            is_leader=is_leader,
            newer=tuple(newer),
            writers=self._versions.writers(newer),
            raised=self.order.place(node_id, exchange.claims) if is_leader else {},
            members=self._members.version,
        )

    async def _save(self, request: SaveRecords, _: float) -> int:
        through = self._through(Origin(request.origin_id, request.epoch))
        try:
            await self._catalog.flush()
        except StorageError:
            return 0
        return through

    def _through(self, origin: Origin) -> int:
        log = self._catalog.replica.external.log(origin)
        return 0 if log is None else log.through
