"""When an agent syncs its member list, with which peer, and what it sends."""

import asyncio
from random import Random
from types import SimpleNamespace

import pytest

from gossip.serf.events import (
    UserPayloadReceived,
)
from gossip.serf.reconciliation import HostAlive, HostFailed, HostRemoved, Interest
from gossip.serf.removals import Cause, Removal
from gossip.types import MemberState
from gossip.wire.messages import PushPullNode
from gossip.wire.serf_values import encode_tags
from svcmesh.catalog.replica.messages import Wants
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.cluster.common.failed_members import FAILED_MAX
from svcmesh.cluster.lan.member_sync.differences import SYNCS_MAX, LastingDifferences
from svcmesh.cluster.lan.member_sync.messages import (
    BATCH_MAX,
    Accepted,
    Compare,
    Envelope,
    Fetch,
    Fetched,
    Hashes,
    Offer,
    decode_untrusted,
    encode,
)
from svcmesh.cluster.lan.member_sync.sync import (
    INTERVAL_S,
    PAUSE_S,
    RECORDS_S,
    SYNCS_PER_S_MAX,
    MemberSync,
)
from tests.support.virtual import in_virtual_time
from tests.svcmesh.catalog.replica.local_states import summary
from tests.svcmesh.cluster.scripted_catalog import records_of
from tests.svcmesh.cluster.scripted_gossip import (
    FAILED,
    LanAgent,
    client,
    server,
)

PEER = server("s", store="1:a")
REMOVED = HostRemoved(Removal(1, "removed", 1, Cause.PRUNED), 0)


@pytest.fixture(autouse=True)
def seeded(monkeypatch):
    monkeypatch.setattr("svcmesh.cluster.lan.member_sync.sync.Random", lambda: Random(1))


def node(member):
    return PushPullNode(
        member.name, bytes(4), 8301, encode_tags(member.tags), 1, MemberState.DEAD, bytes(6)
    )


class Agent(LanAgent):
    """An agent whose member list has one bucket, and whose peer's responses are scripted."""

    async def start(self, members=(PEER,), *, differs=True, failed_count=0):
        await super().start()
        self.gossip.see(*members)
        self.gossip.stats = lambda: {"members": failed_count + 2, "failed": failed_count, "left": 0}
        self.own_reports, self.peer_reports, self.sent, self.differs = [], [], [], differs
        self.peer_versions = ()
        self.reconciler = self.gossip.reconciler
        self.reconciler.reports = lambda *_, now: self.own_reports
        self.reconciler.digest = SimpleNamespace(
            total=1, hashes=(1,), listing=lambda _: {}, differing=lambda peer: [0] * (peer != (1,))
        )
        await asyncio.sleep(1)  # The catalog syncs.
        self.sync = MemberSync(self.config, self.lan, self.catalog)
        self.sync.channel.call = self._respond
        return self

    async def _respond(self, peer, request, kind):
        self.sent.append((peer.name, request))
        if kind is Hashes:
            return Hashes((2,) if self.differs else None)
        return (
            Fetched(self.peer_reports, self.peer_versions, {}, Interest(1, 60))
            if kind is Fetched
            else Accepted()
        )

    def requests(self, kind):
        return [request for _, request in self.sent if isinstance(request, kind)]

    def requested_records(self):
        """Return each peer that the catalog has asked for records, and their node ID."""
        requests = ((peer, sent) for peer, sent in self.catalog.sent if isinstance(sent, Wants))
        return {(peer, one.origin.node_id) for peer, sent in requests for one in sent.wants}

    def receive(self, request):
        replies, payload = [], encode(Envelope("s", "id-s", 1, request))
        self.gossip.emit(UserPayloadReceived(payload, PEER.address, replies.append))
        return decode_untrusted(*replies).message

    async def run_for(self, seconds):
        self.task = asyncio.create_task(self.sync.run())
        await asyncio.sleep(seconds)
        assert not self.task.done()


@in_virtual_time
@pytest.mark.parametrize(
    ("members", "asked"),
    [
        ([server("s"), client("c")], "s"),
        ([server("me"), server("s", FAILED), server("t", svcmesh="1.5.0"), client("c")], "c"),
        ([], ""),
    ],
)
async def test_peer_is_a_live_server_that_supports_syncs_or_else_a_client(members, asked):
    agent = await Agent().start(members)
    await agent.run_for(20 * INTERVAL_S)
    assert {name for name, _ in agent.sent} == set(asked)


@in_virtual_time
async def test_syncs_start_when_the_catalog_is_ready_and_requested_ones_are_paced():
    agent = await Agent().start()
    agent.catalog.readiness.change(Sync.SYNCING)
    await agent.run_for(1)
    assert agent.sent == []
    agent.catalog.readiness.change(Sync.COMPLETE)
    for count in 1, 2, 2:
        await asyncio.sleep(0.6 * PAUSE_S)
        assert len(agent.requests(Compare)) == count
        agent.sync.sync_soon()


@in_virtual_time
@pytest.mark.parametrize(("size", "interval_s"), [(2, INTERVAL_S), (100 * SYNCS_PER_S_MAX, 100)])
async def test_interval_grows_with_the_pool(size, interval_s):
    agent = await Agent().start()
    agent.pool.present_count = lambda: size
    await agent.run_for(1.5 * interval_s)
    assert len(agent.requests(Compare)) == 2


@in_virtual_time
async def test_sync_with_a_non_member_is_not_a_success():
    agent = await Agent().start()
    with pytest.raises(TimeoutError):
        await agent.sync.sync("reaped")


@in_virtual_time
@pytest.mark.parametrize("is_server", [False, True])
async def test_equal_lists_need_no_fetch_except_for_a_servers_first(is_server):
    agent = await Agent(server=is_server).start(differs=False)
    for _ in range(2):
        await agent.sync.sync("s")
    assert [one.interest.wants_all_removals for one in agent.requests(Fetch)] == [True] * is_server
    assert agent.reconciler.is_in_use


@in_virtual_time
async def test_fetched_reports_are_applied_in_batches():
    agent, steps = await Agent().start(), []

    def apply(batch, source):
        steps.append(len(batch))
        asyncio.get_running_loop().call_soon(steps.append, "other work")

    agent.gossip.apply_reports, agent.peer_reports = apply, [REMOVED] * (BATCH_MAX + 1)
    await agent.sync.sync("s")
    assert steps == [BATCH_MAX, "other work", 1, "other work"]


@in_virtual_time
async def test_sync_requests_the_records_of_fetched_hosts_and_waits_for_them():
    agent = await Agent().start()
    agent.catalog.add_failed_member("c", "id-c")
    agent.peer_versions = (summary("id-c", epoch=1),)
    asyncio.get_running_loop().call_later(RECORDS_S / 2, agent.catalog.hear, "s", records_of("c"))
    await agent.sync.sync("s")
    assert agent.requested_records() == {("s", "id-c")}
    assert "web" in agent.catalog.view.node("c").services


@in_virtual_time
async def test_offer_omits_live_hosts_invalid_names_and_servers_of_a_lost_cluster():
    lost = server("lost", FAILED, store="1:b")
    agent = await Agent().start([PEER, lost])
    for name in "c", "t", "alive":
        agent.catalog.add_host(name)
    offered = [
        REMOVED,
        *(HostFailed(node(one), 0) for one in (client("c"), server("t", store="1:a"))),
    ]
    omitted = [HostFailed(node(one), 0) for one in (lost, client("\udcff", id="x"))]
    agent.own_reports = [*offered, *omitted, HostAlive(node(client("alive")))]
    await agent.sync.sync("s")
    (offer,) = agent.requests(Offer)
    assert offer.reports == offered
    assert [one.origin.node_id for one in offer.versions] == ["id-c", "id-t"]


@in_virtual_time
async def test_responding_agent_compares_its_list_and_applies_an_offer():
    agent = await Agent().start()
    agent.reconciler.digest.hashes = hashes = tuple(range(64))
    assert [agent.receive(Compare(total)).buckets for total in (1, 2)] == [None, hashes]
    assert agent.reconciler.is_in_use
    agent.catalog.add_failed_member("c", "id-c")
    assert agent.receive(Offer([REMOVED], (summary("id-c"),))) == Accepted()
    agent.gossip.apply_reports.assert_called_once_with([REMOVED], source=PEER.address)
    assert agent.requested_records() == {("s", "id-c")}


@in_virtual_time
@pytest.mark.parametrize(
    ("failed_count", "is_background", "room"),
    [(FAILED_MAX - 1, True, [1, 1]), (FAILED_MAX + 1, True, [0]), (FAILED_MAX, False, [0, 0])],
)
async def test_only_background_syncs_at_the_limit_skip_a_lasting_difference(
    failed_count, is_background, room
):
    agent = await Agent(server=False).start(failed_count=failed_count)
    await agent.sync.sync("s", is_background=True)
    await agent.sync.sync("s", is_background=is_background)
    assert [one.interest.failed_count_max for one in agent.requests(Fetch)] == room


def test_difference_that_a_sync_did_not_change_is_skipped_for_a_limited_number_of_syncs():
    differences, compared = LastingDifferences(), []
    for _ in range(SYNCS_MAX):
        differences.note_sync(before=[1, 2], after=[1, 8], peer=[4, 8])
        compared.append(differences.exclude([0, 1], own=[1, 2], peer=[4, 8]))
    assert compared == [[1]] * (SYNCS_MAX - 1) + [[0, 1]]


@in_virtual_time
async def test_member_list_has_a_version_only_while_gossip_runs():
    agent = await Agent().start()
    agent.reconciler.revision = 1
    assert agent.sync.version is not None
    await agent.pool.leave()
    assert agent.sync.version is None


@in_virtual_time
async def test_one_request_causes_only_one_early_sync():
    agent = await Agent().start()
    await agent.run_for(1)
    agent.sync.sync_soon()
    await asyncio.sleep(INTERVAL_S / 2)
    assert len(agent.requests(Compare)) == 2
