"""How a server's WAN pool follows the members that gossip reports."""

import asyncio
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from gossip import KeyOperation
from gossip.serf.events import (
    MemberStatus,
    UserPayloadReceived,
)
from gossip.swim.drops import TCP_PING_ONLY
from gossip.swim.effects import MessageDropped
from gossip.types import Address
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.cluster.common.peers import WAN_FILES
from svcmesh.cluster.common.tags import StoreTag
from svcmesh.cluster.lan.duplicate_ids import FILE, Identity
from svcmesh.cluster.wan.names import name_guard
from svcmesh.cluster.wan.names.name_guard import RECONNECT_S
from svcmesh.cluster.wan.pool.blocked_udp import RETEST_S
from svcmesh.cluster.wan.pool.learning import ListWanPeers, WanPeers
from svcmesh.cluster.wan.pool.wan import DISCOVERY_WAIT_S, FLOOD_PAUSE_S, TOPOLOGY_CACHE_S, WanPool
from svcmesh.cluster.wan.pool.wan_keys import KeyChange
from svcmesh.cluster.wan.server_failures import ServerAddress
from svcmesh.cluster.wan.summaries.codec import Hello, encode
from svcmesh.errors import JoinError
from svcmesh.net.rpc import RpcTimeoutError
from tests.support.builders import new_dc_health_table
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.scripted_gossip import (
    ALIVE,
    FAILED,
    LEFT,
    LanAgent,
    client,
    peers_file,
    pool_state,
    scripted_gossip,
    server,
)
from tests.svcmesh.cluster.wan.virtual_datacenters import now

LEAVING = MemberStatus.LEAVING
KEY, OTHER_KEY = bytes(32), bytes(range(32))


@pytest.fixture(autouse=True)
def seeded(monkeypatch):
    monkeypatch.setattr("svcmesh.cluster.wan.pool.summary_loop.Random", lambda: Random(1))


def wan_server(name, status=ALIVE, **tags):
    datacenter = name.rpartition(".")[2]
    return server(
        name, status, **{"dc": datacenter, "raft_vsn": "3", "store": f"1:{datacenter}"} | tags
    )


class Server(LanAgent):
    """The server `me.dc1`. Call `start_wan` to start both of its pools."""

    def __init__(self, files=None, **settings):
        super().__init__(files, **settings)
        self.calls = Mock(
            call=AsyncMock(side_effect=RpcTimeoutError),
        )
        self.wan_state = pool_state(self.disk.data_dir, WAN_FILES)
        self.wan = WanPool(
            self.config, self.disk, self.lan, self.catalog, self.wan_state, self.calls
        )

    async def start_wan(self, *members):
        await self.start(StoreTag(1, "dc1"))
        with scripted_gossip():
            await self.wan.start()
        self.wan_gossip = self.wan.pool.gossip
        self.wan_gossip.see(*members)
        return self

    def names(self, datacenter):
        return [one.name for one in self.wan.servers(datacenter)]

    async def listed_peers(self):
        return await self.wan.methods[ListWanPeers.METHOD].handler(ListWanPeers(), 1)


def knowing(*names):
    return {WAN_FILES.peers: peers_file(*names)}


@in_virtual_time
async def test_pool_that_has_not_started_knows_only_its_datacenter_and_cannot_join():
    agent = Server(knowing("x.dc2"))
    wan = agent.wan
    wan.announce_acl_replica(is_missing=True)
    assert (wan.datacenters(), wan.counters(), wan.stats()) == (["dc1"], {}, {})
    assert (wan.is_retired(), wan.knows_datacenters) == (False, False)
    assert await agent.listed_peers() == WanPeers([], is_complete=False)
    assert await wan.change_keys(KeyChange(KeyOperation.LIST, b"", 0, False)) is None
    with pytest.raises(JoinError):
        await wan.join("x")


@in_virtual_time
async def test_running_pool_joins_and_reports_its_state():
    agent = await Server(encrypt=KEY).start_wan()
    agent.wan_gossip.counters = {"sent": 1}
    assert await agent.wan.join("x") == 1
    assert (agent.wan.counters(), agent.wan.stats()["encrypted"]) == ({"sent": 1}, True)


@in_virtual_time
async def test_requests_use_only_the_svcmesh_servers_of_one_cluster():
    agent = await Server().start_wan(wan_server("w.dc2"), wan_server("x.dc2"))
    assert agent.names("DC2") == ["w", "x"]
    agent.wan_gossip.see(
        wan_server("failed.dc2", FAILED),
        wan_server("consul.dc2", FAILED, svcmesh=None),
        wan_server("rival.dc2", FAILED, store="1:other"),
        wan_server("recovered.dc2", store="1:new:dc2"),
        wan_server("y.dc3", FAILED),
    )
    assert agent.names("dc2") == ["w", "x", "failed"]
    agent.wan_state.note_change.assert_called()


@in_virtual_time
async def test_distances_are_measured_again_after_a_short_time():
    agent = await Server().start_wan(wan_server("x.dc2"), wan_server("y.dc3"))
    assert agent.wan.datacenters() == ["dc1", "dc2", "dc3"]
    for name, took_s in ("dc2", 0.2), ("dc3", 0.1):
        to = ServerAddress(agent.wan.servers(name)[0].address, name)
        agent.wan.ping_times.add(to, took_s, now=0)
    await asyncio.sleep(TOPOLOGY_CACHE_S)
    assert agent.wan.datacenters() == ["dc1", "dc3", "dc2"]
    assert agent.wan.servers("dc2")[0].distance_s == agent.wan.distances()["dc2"] == 0.2


@in_virtual_time
@pytest.mark.parametrize(("status", "datacenters"), [(FAILED, ["dc1", "dc2"]), (LEFT, ["dc1"])])
async def test_datacenter_outlives_its_reaped_servers_unless_they_left(status, datacenters):
    agent = await Server().start_wan(wan_server("x.dc2", status))
    agent.wan_gossip.reap("x.dc2")
    assert (agent.wan.datacenters(), agent.wan.knows_datacenters) == (datacenters, True)
    assert (await agent.listed_peers()).has_seen_others


@in_virtual_time
async def test_remembered_datacenter_is_listed_once_when_one_of_its_servers_returns():
    agent = await Server(knowing("x.dc2", "y.dc2")).start_wan(wan_server("x.dc2"))
    assert agent.wan.datacenters() == ["dc1", "dc2"]


@in_virtual_time
@pytest.mark.parametrize("query", ["places", "services"])
@pytest.mark.parametrize(
    ("settings", "joined", "waits"),
    [
        ({"retry_join_wan": ("x",)}, "b.dc1", True),
        ({"start_join_wan": ("x",)}, "b.dc1", True),
        ({"files": knowing("x.dc2")}, "b.dc1", True),
        ({"files": knowing("b.dc1")}, "b.dc1", False),
        ({"retry_join_wan": ("x",)}, "x.dc2", False),
    ],
)
async def test_starting_server_waits_briefly_for_an_expected_datacenter(
    settings, joined, waits, query
):
    agent = await Server(**settings).start_wan(wan_server(joined))
    assert agent.wan.knows_datacenters is not waits
    await getattr(agent.wan, query)()
    assert round(now()) == DISCOVERY_WAIT_S * waits


@in_virtual_time
@pytest.mark.parametrize(
    ("other", "is_learning"),
    [
        (server("b", wan_join_port="8302"), True),
        (server("b"), False),
        (server("b", FAILED, wan_join_port="8302"), False),
        (server("b", svcmesh=None, wan_join_port="8302"), False),
    ],
)
async def test_list_of_datacenters_waits_for_the_other_live_svcmesh_servers(other, is_learning):
    agent = await Server(knowing("x.dc2")).start_wan(wan_server("x.dc2"))
    agent.catalog.readiness.change(Sync.SYNCING)
    agent.catalog.peer_phase = None
    agent.gossip.see(other)
    await agent.wan.places()
    assert (agent.wan.is_learning, now() > 0) == (is_learning, is_learning)
    assert not (await agent.listed_peers()).is_complete


@in_virtual_time
@pytest.mark.parametrize("has_seen_others", [False, True])
async def test_datacenters_that_another_server_lists_are_saved_and_passed_on(has_seen_others):
    agent, peers = await Server().start_wan(), [("x.dc2", "10.0.2.1", 8302)]
    agent.calls.call.side_effect = [WanPeers(peers, True, has_seen_others)]
    await asyncio.sleep(1)
    agent.gossip.see(server("b", wan_join_port="8302"))
    await asyncio.sleep(1)
    assert await agent.listed_peers() == WanPeers(peers, has_seen_others, has_seen_others)
    agent.wan_state.note_change.assert_called()


@in_virtual_time
async def test_new_lan_server_is_joined_promptly():
    agent = await Server().start_wan()
    await asyncio.sleep(1)
    agent.gossip.see(server("b", wan_join_port="8302"))
    await asyncio.sleep(2 * FLOOD_PAUSE_S)
    agent.wan_gossip.join.assert_awaited_once_with(
        ["b.dc1/10.0.0.1:8302"], replay=False, until=None
    )


@in_virtual_time
@pytest.mark.parametrize(("failed", "rejoins"), [("x.dc2", True), ("b.dc1", False)])
async def test_join_addresses_are_retried_only_for_a_lost_remote_datacenter(failed, rejoins):
    agent = await Server().start_wan(wan_server("x.dc2"), wan_server("b.dc1"))
    agent.wan.joiner.keep_trying(["x"], interval_s=10, attempts_max=0, on_exhausted=pytest.fail)
    await asyncio.sleep(1)
    agent.wan_gossip.see(wan_server(failed, FAILED))
    await asyncio.sleep(10)
    assert (agent.wan_gossip.join.call_count > 1) is rejoins


@in_virtual_time
@pytest.mark.parametrize(
    ("own", "other", "is_retired"),
    [
        (LEAVING, LEFT, True),
        (LEAVING, LEAVING, True),
        (LEAVING, ALIVE, False),
        (LEAVING, FAILED, False),
        (ALIVE, LEFT, False),
    ],
)
async def test_datacenter_is_retired_only_if_all_its_servers_leave(own, other, is_retired):
    agent = await Server().start_wan(
        wan_server("me.dc1", own), wan_server("b.dc1", other), wan_server("x.dc2")
    )
    assert agent.wan.is_retired() is is_retired


@in_virtual_time
@pytest.mark.parametrize(
    ("former", "joined", "refuses"),
    [("b.dc1", "b.dc1", True), ("x.dc2", "b.dc1", False), ("b.dc1", "x.dc2", False)],
)
async def test_only_a_cluster_that_was_never_federated_refuses_a_namesake(former, joined, refuses):
    agent = await Server(knowing(former)).start_wan(wan_server(joined))
    namesake = wan_server("n.dc1", store="1:other", host="10.0.9.1")
    assert bool(agent.wan_gossip.admit_pool([namesake], False)) is refuses


@in_virtual_time
@pytest.mark.parametrize("is_copy", [False, True])
async def test_pool_admits_only_servers_and_a_cloned_host_admits_none(is_copy):
    original = msgspec.json.encode(Identity("id-me", "b", Address("10.0.0.1", 8301)))
    agent = await Server({FILE: original} if is_copy else {}).start_wan()
    assert agent.wan_gossip.admit([client("c")])
    assert bool(agent.wan_gossip.admit([wan_server("x.dc2")])) is is_copy


@in_virtual_time
async def test_consul_servers_are_refused_but_a_pool_that_also_has_svcmesh_servers_is_not():
    gossip = (await Server().start_wan()).wan_gossip
    consul = [wan_server(name, svcmesh=None) for name in ("a.dc3", "b.dc3")]
    assert "consul.datacenters" in gossip.admit_pool(consul, False)
    assert "'a.dc3' is a Consul server" in gossip.admit(consul[:1])
    merged = [*consul, wan_server("x.dc2")]
    assert (gossip.admit(merged), gossip.admit_pool(merged, False)) == (None, None)


@in_virtual_time
@pytest.mark.parametrize(("status", "at_first"), [(LEFT, ["new"]), (FAILED, [])])
async def test_name_passes_on_once_its_cluster_has_left_or_has_not_reconnected(status, at_first):
    agent = await Server().start_wan(wan_server("old.dc2"), wan_server("old.dc2", status))
    agent.wan_gossip.reap("old.dc2")
    agent.wan_gossip.see(wan_server("new.dc2", store="1:other"))
    assert agent.names("dc2") == at_first
    await asyncio.sleep(RECONNECT_S + 1)
    assert agent.names("dc2") == ["new"]


@in_virtual_time
@pytest.mark.parametrize(("rtt_s", "holder"), [(0.1, "old"), (None, "new")])
async def test_cluster_regains_its_name_only_if_it_responded_beside_its_rival(rtt_s, holder):
    old, new = wan_server("old.dc2"), wan_server("new.dc2", store="1:other")
    agent = await Server().start_wan(old)
    agent.wan_gossip.diagnose.return_value = SimpleNamespace(udp_rtt_s=rtt_s, tcp_rtt_s=None)
    await asyncio.sleep(1)
    agent.wan_gossip.see(new)
    await asyncio.sleep(1)
    agent.wan_gossip.diagnose.assert_called_with("old.dc2")
    saved = {name_guard.FILE: agent.disk.data_dir.load(name_guard.FILE, bytes)}
    restarted = await Server(saved).start_wan(replace(old, status=FAILED), new, old)
    assert restarted.names("dc2") == [holder]


@in_virtual_time
@pytest.mark.parametrize(("reaped", "at_first"), [([["first"]], ["new"]), ([], [])])
async def test_upgraded_server_does_not_wait_for_a_replaced_cluster(reaped, at_first):
    old, new = wan_server("old.dc2", store="1:first"), wan_server("new.dc2", store="1:other")
    saved = {"by_name": {"dc2": [["first"], ["other"]]}, "reaped": reaped}
    restarted = await Server({name_guard.FILE: msgspec.json.encode(saved)}).start_wan(new)
    assert restarted.names("dc2") == at_first
    restarted.wan_gossip.see(old)
    assert restarted.names("dc2") == ["old"]


@in_virtual_time
@pytest.mark.parametrize("is_lans", [False, True])
@pytest.mark.parametrize(
    ("settings", "has_own_key"),
    [
        ({}, False),
        ({"encrypt": KEY}, False),
        ({"encrypt_wan": KEY}, True),
        ({"encrypt": KEY, "encrypt_wan": KEY}, True),
        ({"encrypt": KEY, "files": {WAN_FILES.keyring: msgspec.json.encode([OTHER_KEY])}}, True),
    ],
)
async def test_lan_key_change_skips_a_wan_pool_with_its_own_key(settings, has_own_key, is_lans):
    agent = await Server(**settings).start_wan()
    await agent.wan.change_keys(KeyChange(KeyOperation.INSTALL, KEY, 0, is_lans))
    assert agent.wan_gossip.change_keys.called is not (is_lans and has_own_key)


@in_virtual_time
async def test_missing_acl_replica_is_announced_and_reported_by_other_datacenters():
    agent = await Server().start_wan(
        wan_server("x.dc2", no_acl_replica="1"),
        wan_server("y.dc3", FAILED, no_acl_replica="1"),
        wan_server("z.dc4"),
    )
    for is_missing in True, False:
        agent.wan.announce_acl_replica(is_missing=is_missing)
        assert ("no_acl_replica" in agent.wan_gossip.local.tags) is is_missing
        assert agent.wan.failures().keys() == {"datacenter dc2"}


@in_virtual_time
async def test_datacenter_has_failed_since_its_last_server_did():
    agent = await Server().start_wan(wan_server("x.dc2", FAILED), wan_server("y.dc2", FAILED))
    agent.wan_gossip.accusations = {"x.dc2": [(20, None)], "y.dc2": [(10, None)]}.get
    health = await new_dc_health_table(agent.wan, None, datacenter="dc1", asked=None).all()
    assert [one.failed_utc for one in health] == [None, 20]


@in_virtual_time
@pytest.mark.parametrize(
    ("reason", "udp_s", "tcp_s", "is_blocked"),
    [
        (TCP_PING_ONLY, None, 0.1, True),
        (TCP_PING_ONLY, 0.1, 0.1, False),
        (TCP_PING_ONLY, None, None, False),
        (TCP_PING_ONLY, None, 60, False),
        ("other", None, 0.1, False),
    ],
)
async def test_member_that_only_tcp_reaches_is_reported_until_udp_works(
    reason, udp_s, tcp_s, is_blocked
):
    agent = await Server().start_wan()
    found = SimpleNamespace(address="10.0.2.1:8302", udp_rtt_s=udp_s, tcp_rtt_s=tcp_s)
    agent.wan_gossip.diagnose.return_value = found
    for _ in range(2):
        agent.wan_gossip.emit(MessageDropped(reason, "x.dc2: no ack"))
    await asyncio.sleep(1)
    assert (found.address in str(agent.wan.blocked_udp.warnings())) is is_blocked
    assert agent.wan_gossip.diagnose.call_count == 1 or not is_blocked
    found.udp_rtt_s = 0.1
    await asyncio.sleep(RETEST_S)
    assert agent.wan.blocked_udp.warnings() == {}


@in_virtual_time
@pytest.mark.parametrize("stop", ["leave", "close"])
async def test_summaries_and_background_work_end_when_the_pool_stops(stop):
    agent, replies = await Server().start_wan(wan_server("x.dc2")), []
    gossip = agent.wan_gossip
    agent.wan.joiner.keep_trying(["x"], interval_s=10, attempts_max=0, on_exhausted=pytest.fail)
    gossip.emit(UserPayloadReceived(encode(Hello(1), "x.dc2"), None, replies.append))
    await asyncio.sleep(2)
    assert (len(replies), gossip.send_payload.called, agent.names("dc2")) == (1, True, ["x"])

    await getattr(agent.wan, stop)()
    assert (gossip.close.called, agent.names("dc2") == []) == (True, stop == "leave")
    gossip.send_payload.reset_mock()
    await asyncio.sleep(2)
    assert (gossip.send_payload.called, asyncio.all_tasks()) == (False, {asyncio.current_task()})


@in_virtual_time
async def test_tests_for_blocked_udp_do_not_overlap_and_end_once_udp_works():
    agent = await Server().start_wan()

    async def diagnose(_):
        return await asyncio.sleep(2, SimpleNamespace(udp_rtt_s=0.1, tcp_rtt_s=None))

    agent.wan_gossip.diagnose.side_effect = diagnose
    watches = asyncio.gather(*map(agent.wan.blocked_udp.watch, ["x.dc2"] * 2))
    await asyncio.sleep(1)
    assert agent.wan.blocked_udp.warnings() == {}
    await asyncio.wait_for(watches, RETEST_S)
    agent.wan_gossip.diagnose.assert_awaited_once()
