"""A server's response in an exchange."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from svcmesh.catalog.confirmation.endpoint import ConfirmationEndpoint
from svcmesh.catalog.confirmation.messages import ConfirmRecords, Exchange, SaveRecords
from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.replica.changes import NodeBound, OwnNode
from svcmesh.catalog.replica.digest import BUCKETS
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.messages import Summary
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.errors import StorageError
from tests.support.virtual import in_virtual_time
from tests.svcmesh.catalog.confirmation.fakes import new_catalog, new_members
from tests.svcmesh.catalog.view.views import changed, node
from tests.svcmesh.net.rpc.wire import handler_of

CLAIM = Exchange(nodes=(), needs_leader=True, reads_all=False, claims=("web",), buckets=None)


class Server:
    """Knows of `web` on the nodes `caller` and `peer`, both with the `CreateIndex` 5."""

    def __init__(self, *, is_leader=True):
        self.catalog, self.members = new_catalog("server"), new_members()
        for name in ("caller", "peer"):
            records = node(name), ServiceRecord("web", "web", create_index=5)
            changes = [changed(OwnNode(name), record) for record in records]
            self.catalog.view.apply(NodeBound(name, name, is_alive=True), *changes)
        verify = AsyncMock(return_value=is_leader)
        self._methods = ConfirmationEndpoint(self.catalog, self.members, verify).methods

    async def call(self, request):
        response = await handler_of(self._methods, request.METHOD)(request.body(), 1.0)
        return request.response_untrusted(response)

    async def exchange(self, **fields):
        return await self.call(ConfirmRecords("caller", 1, 0, replace(CLAIM, **fields)))


def version(name, *, is_external=False):
    return Summary(is_external, Origin(name, 1), 1, 0, 0, 0)


@pytest.mark.parametrize(
    ("is_leader", "sync", "needs_leader", "expected"),
    [
        (True, Sync.COMPLETE, True, (True, {"web": 6})),
        (False, Sync.COMPLETE, True, (False, {})),
        (True, Sync.SYNCING, True, (False, {})),
        (True, Sync.COMPLETE, False, (False, {})),
    ],
)
@in_virtual_time
async def test_only_a_synced_leader_numbers_instances(is_leader, sync, needs_leader, expected):
    server = Server(is_leader=is_leader)
    server.catalog.readiness.change(sync)
    response = await server.exchange(needs_leader=needs_leader)
    assert (response.is_leader, response.raised) == expected
    assert response.members == server.members.version


@pytest.mark.parametrize("is_member", [True, False])
@in_virtual_time
async def test_server_asks_for_missing_records_or_syncs_to_find_their_writer(is_member):
    server = Server()
    if is_member:
        server.catalog.member_alive("new", "new", is_peer=True)
    response = await server.exchange(nodes=(version("new"),))
    assert [want.origin.node_id for want in response.missing] == (["new"] if is_member else [])
    assert (response.is_leader, server.members.sync_soon.called) == (False, not is_member)


@in_virtual_time
async def test_claim_fetches_only_the_hosts_of_its_service_and_a_read_fetches_everything():
    server, buckets = Server(), (0,) * BUCKETS
    newer = version("peer"), version("peer", is_external=True), version("unrelated")
    server.catalog.replica.versions.differing = Mock(return_value=[*newer])
    assert (await server.exchange()).newer == ()
    assert (await server.exchange(buckets=buckets)).newer == newer[:1]
    assert (await server.exchange(buckets=buckets, reads_all=True)).newer == newer


@in_virtual_time
async def test_server_has_saved_nothing_of_an_unknown_writer():
    assert await Server().call(SaveRecords("unknown", 1)) == 0


@in_virtual_time
async def test_server_reports_as_saved_only_what_it_had_before_a_successful_flush():
    server, request = Server(), SaveRecords("server", 1)
    server.catalog.put_external("db", node("db"))
    server.catalog.flush = AsyncMock(side_effect=StorageError("disk is full"))
    assert await server.call(request) == 0
    server.catalog.flush.side_effect = lambda: server.catalog.put_external("late", node("late"))
    assert await server.call(request) == 1
