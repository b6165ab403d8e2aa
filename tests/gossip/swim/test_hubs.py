"""Hubs and dependents, in a simulated pool that also replicates the catalog."""

from itertools import permutations
from math import inf

import pytest

from gossip.serf.events import MemberStatus, QueryAcked
from gossip.serf.queries import QueryOptions
from gossip.serf.restart_grace import AWAY_TAG
from gossip.swim.hubs import fanout
from gossip.swim.tcp_ping import NO_RESPONSE
from gossip.types import MemberName, SeqNo
from gossip.wire.messages import Dead, IndirectPing, Nack, Suspect
from svcmesh.catalog.replica.messages import Summaries
from svcmesh.simulate.network import Link
from tests.faults.firewall_shapes import SHAPES
from tests.faults.firewalls import FirewalledPool


def behind(shape, *, servers=3, clients=6, rejects=False):
    pool = FirewalledPool(servers=servers, clients=clients)
    pool.add_firewall(shape, rejects=rejects)
    pool.run_for(5)
    return pool


@pytest.mark.parametrize("rejects", [False, True])
@pytest.mark.parametrize("servers", [1, 3])
@pytest.mark.parametrize("shape", SHAPES)
def test_changes_and_failures_pass_a_firewall_within_two_seconds(shape, servers, rejects):
    pool = behind(shape, servers=servers, rejects=rejects)
    for host in pool.clients[0], pool.clients[-1], pool.servers[0]:
        assert pool.registration_s(host) < 0.2
    assert pool.detection_s(pool.clients[0], host_too=False) < 2
    assert pool.detection_s(pool.clients[1]) < 2
    assert not pool.wrongly_omitted


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["hub", "dmz"])
def test_changes_pass_between_dependents_and_the_broadcast_tree(shape):
    pool = FirewalledPool(servers=3, clients=70)
    pool.add_firewall(shape)
    assert pool.registration_s(pool.clients[0]) < 5
    pool.run_for(10)
    assert pool.dependents() == pool.clients[: 3 if shape == "dmz" else 70]
    for host in pool.clients[0], pool.clients[-1], pool.servers[0]:
        assert pool.registration_s(host) < 0.5
    assert pool.detection_s(pool.servers[0]) < 2
    assert not pool.wrongly_omitted


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 5))
def test_change_in_a_new_dmz_reaches_a_large_idle_pool_before_anti_entropy_does(seed):
    pool = FirewalledPool(servers=3, clients=70, seed=seed)
    pool.run_for(3)
    pool.add_firewall("dmz")
    assert pool.registration_s(pool.clients[1]) < 3


def test_event_leave_and_failure_are_not_lost_while_a_firewall_is_unnoticed():
    pool = FirewalledPool(servers=1, clients=20)
    sender, leaver, dead, *_ = pool.clients
    pool.add_firewall("hub")
    sender.user_event("deploy", b"")
    leaver.leave()
    dead.crash(host_too=True)
    pool.run_for(2.5)
    leaver.crash()
    pool.run_for(2.5)
    for member in pool.running():
        assert pool.user_events[member] == ["deploy"]
        assert member.statuses()[leaver.name] is MemberStatus.LEFT
        assert dead.name in pool.omitted[member]


def test_dependents_return_to_the_mesh_and_need_no_hub_once_the_firewall_is_gone():
    pool = behind("hub", servers=1)
    pool.clients[0].set_tags({"role": "client"})
    assert pool.dependents() == pool.clients
    pool.servers[0].crash(host_too=True)
    pool.network.heal()
    pool.run_for(10)
    assert not pool.dependents()
    assert pool.detection_s(pool.clients[0]) < 1.6
    assert not pool.wrongly_omitted


def test_one_blocked_pair_makes_one_of_the_two_a_dependent():
    pool = FirewalledPool(servers=1, clients=8)
    first, second, *_ = pool.clients
    pool.cut(first, [second])
    pool.run_for(25)
    assert pool.dependents() in ([first], [second])
    assert max(pool.registration_s(first), pool.registration_s(second)) < 0.2


@pytest.mark.parametrize("servers", [1, 3])
def test_changes_pass_a_rule_between_a_few_clients_that_no_probe_has_found(monkeypatch, servers):
    monkeypatch.setattr("gossip.swim.hubs.paths.PathTester._may_become_dependent", False)
    pool = FirewalledPool(servers=servers, clients=8)
    host, *blocked = pool.clients[:4]
    pool.cut(host, blocked)
    for _ in range(3):
        pool.run_for(5)
        assert pool.registration_s(host) < 1.2
    assert not pool.dependents()
    assert pool.join_s(1, blocked=blocked) < 2
    host.user_event("deploy", b"")
    assert pool.delay_s(lambda one: pool.user_events[one]) < 2
    host.leave()
    assert pool.delay_s(lambda one: one.statuses()[host.name] is MemberStatus.LEFT) < 2


def test_one_hub_announces_changes_once_a_second_and_nothing_while_idle(monkeypatch):
    pool = FirewalledPool(servers=3, clients=3)
    writer, viewer, _ = (pool.catalog.replicas[client.name] for client in pool.clients)
    announcers, handle = [], viewer.replica.handle_envelope

    def record(envelope, **times):
        if isinstance(envelope.message, Summaries) and not envelope.message.buckets:
            announcers.append(envelope.sender)
        return handle(envelope, **times)

    monkeypatch.setattr(viewer.replica, "handle_envelope", record)
    for _ in range(15):
        writer.register(1)
        pool.run_for(0.1)
    pool.run_for(5)
    assert announcers == [pool.servers[0].name] * 2


def test_six_hosts_that_join_a_dmz_together_reach_every_member_within_two_seconds():
    pool = behind("dmz", clients=14)
    assert pool.join_s(6, blocked=pool.clients[3:]) < 2
    assert not pool.wrongly_omitted


@pytest.mark.parametrize("knows_hubs", [True, False])
def test_member_that_only_hubs_can_connect_to_makes_three_others_dependents(knows_hubs):
    pool = FirewalledPool(servers=1, clients=12)
    [hub], exchange = pool.servers, pool.network.exchange
    if not knows_hubs:
        pool.is_hub = None
    guarded = pool.add("guarded", tags={"role": "client"})

    def stateful_firewall(source, target, request, *, timeout_s, done):
        if target == guarded.address and source != hub.address:
            pool.clock.post(timeout_s, done, None, NO_RESPONSE)
        else:
            exchange(source, target, request, timeout_s=timeout_s, done=done)

    pool.network.exchange = stateful_firewall
    guarded.join(hub)
    pool.run_for(20)
    dependents = pool.dependents()
    assert (guarded in dependents) is knows_hubs
    assert len(set(dependents) - {guarded}) == 3
    assert not pool.run_until(lambda: pool.dependents() != dependents, limit_s=15)

    pool.network.exchange = exchange
    pool.run_for(15)
    assert not pool.dependents()
    assert not pool.wrongly_omitted


def test_firewall_that_blocks_only_udp_is_noticed():
    pool = FirewalledPool(servers=1, clients=4)
    for source, target in permutations(pool.clients, 2):
        pool.network.block(source.address, target.address, streams_too=False)
    pool.run_for(5)
    assert pool.dependents() == pool.clients


def test_packet_loss_pauses_and_crashes_do_not_look_like_a_firewall():
    pool = FirewalledPool(servers=3, clients=8)
    pool.network.link = Link(loss=0.1)
    pool.clients[0].crash()
    pool.clients[1].pause()
    pool.clock.post(3, pool.clients[1].resume)
    assert not pool.run_until(pool.dependents, limit_s=20)


@pytest.mark.parametrize("rejects", [False, True])
def test_outage_of_the_only_hub_fails_no_dependent(rejects):
    pool = behind("hub", servers=1, rejects=rejects)
    [hub], [suspect, viewer, *_] = pool.servers, pool.clients
    hub.crash(host_too=True)
    pool.run_for(10)
    accusation = Suspect(suspect.machine.incarnation, suspect.name, hub.name)
    viewer.take(accusation, source=hub.address)
    pool.run_for(40)
    assert all(pool.omitted[client] == {hub.name} for client in pool.clients)
    hub.restart()
    assert pool.delay_s(lambda member: not pool.omitted[member]) < 2
    pool.run_for(8)
    assert not pool.wrongly_failed


def test_dependent_that_has_declared_all_hubs_failed_returns_soon_after_its_network():
    pool = behind("hub", servers=1, clients=10)
    [hub], [host, *_] = pool.servers, pool.clients
    pool.cut(host, [hub])
    pool.run_for(90)
    assert host.statuses()[hub.name] is MemberStatus.FAILED
    pool.network.heal()
    pool.add_firewall("hub")
    assert pool.delay_s(lambda member: not pool.omitted[member]) < 2.5


def test_failure_of_one_hub_delays_nothing():
    pool = behind("hub")
    pool.servers[0].crash(host_too=True)
    assert pool.registration_s(pool.clients[0]) < 0.2
    assert pool.detection_s(pool.clients[0]) < 2


def test_hung_dependent_is_omitted_later_than_a_silent_one():
    pool = behind("hub", servers=1, clients=16)
    hung = pool.clients[0]
    hung.pause()
    assert 1.5 < pool.delay_s(lambda one: one is hung or hung.name in pool.omitted[one]) < 5


@pytest.mark.parametrize("rejects", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("reached_count", [0, 2])
def test_hub_that_is_cut_off_fails_no_member_that_the_other_hubs_reach(reached_count, rejects):
    pool = behind("hub")
    hub, *others = pool.servers
    pool.cut(hub, others + pool.clients[reached_count:], rejects=rejects)
    pool.run_for(15 if rejects else 40)
    if not reached_count:
        assert not [pair for pair in pool.wrongly_omitted if hub.name not in pair]
    pool.network.heal()
    pool.add_firewall("hub")
    pool.run_for(20)
    assert not [pair for pair in pool.wrongly_failed if hub.name not in pair]


@pytest.mark.parametrize("shape", ["open", "hub"])
@pytest.mark.parametrize("is_running", [True, False])
def test_unexpected_dead_message_of_a_hub_applies_only_unless_refuted(shape, is_running):
    pool = behind(shape)
    hub, [accused, viewer, *_] = pool.servers[0], pool.clients
    dead = Dead(accused.machine.incarnation, accused.name, hub.name)
    if not is_running:
        accused.crash(host_too=True)
    viewer.take(dead, source=hub.address)
    pool.run_for(0.6)
    assert (viewer.statuses()[accused.name] is MemberStatus.ALIVE) is is_running
    assert not pool.wrongly_failed


def test_unexpected_dead_message_of_a_restarting_hub_can_be_refuted():
    pool = FirewalledPool(servers=1, clients=3)
    [hub], [accused, viewer, _] = pool.servers, pool.clients
    hub.set_tags({"role": "server", AWAY_TAG: "30"})
    pool.run_for(1)
    viewer.take(Dead(accused.machine.incarnation, accused.name, hub.name), source=hub.address)
    pool.run_for(1)
    assert not pool.wrongly_failed


def test_hub_sends_no_nack_for_requests_beyond_its_budget(monkeypatch):
    monkeypatch.setattr("gossip.swim.relayed_pings.RELAYED_PINGS_BURST", 10)
    pool = FirewalledPool(servers=1, clients=2)
    [hub], [asker, target] = pool.servers, pool.clients
    hub.records_packets = True
    to = target.address.packed, target.address.port, MemberName("unknown")
    for number in range(50):
        hub.take(IndirectPing(SeqNo(1000 + number), *to, True), source=asker.address)
    pool.run_for(1)
    assert sum(isinstance(packet.message, Nack) for _, packet in hub.packets) == 10
    assert hub.machine.topology.overloaded_at > 0


def test_dependents_beyond_the_limit_are_not_served_but_not_failed_either(monkeypatch):
    monkeypatch.setattr("gossip.swim.hubs.topology.DEPENDENTS_MAX", 4)
    pool = behind("hub", servers=1)
    pool.run_for(30)
    assert pool.servers[0].machine.topology.served() == [one.name for one in pool.clients[:4]]
    assert not pool.wrongly_omitted


def test_fanout_is_paced_and_reports_updates_that_it_could_not_send(monkeypatch):
    topology = behind("hub", servers=1).servers[0].machine.topology
    names = topology.served()
    monkeypatch.setattr(fanout, "BATCH_PACKETS", 4)
    queue = fanout.Fanout(topology, len, room_bytes=4)
    for update in "aa", "bb", "cc":
        queue.add(update, now=100)

    assert queue.take_batch(now=100) == [(["aa", "bb"], names[:4])]
    assert queue.deadline_at == 100 + 4 / fanout.PACKETS_PER_S
    assert queue.take_batch(now=101) == [(["aa", "bb"], names[4:]), (["cc"], names[:2])]
    assert topology.overloaded_at == -inf
    assert queue.take_batch(now=111) == []
    assert (topology.overloaded_at, queue.deadline_at) == (111, inf)


def count_query_acks(pool):
    asker, events = pool.clients[0], []
    pool.observers.append(lambda _viewer, event: events.append(event))
    _, effects = asker.machine.query("q", b"", QueryOptions(wants_acks=True), now=pool.clock.now)
    asker._act(effects)
    pool.run_for(2)
    return sum(isinstance(event, QueryAcked) for event in events)


@pytest.mark.parametrize(("shape", "ack_count"), [("open", 7), ("hub", 5)])
def test_large_pool_relays_responses_only_behind_a_firewall_and_within_a_budget(
    monkeypatch, shape, ack_count
):
    monkeypatch.setattr("gossip.serf.queries.HUB_COPY_MEMBERS_MAX", 6)
    monkeypatch.setattr("gossip.serf.message_handler.RELAYS_PER_S", 0)
    monkeypatch.setattr("gossip.serf.message_handler.RELAYS_BURST", 3)
    pool = behind(shape, servers=1)
    assert count_query_acks(pool) == ack_count
    assert pool.servers[0].machine.topology.is_overloaded(pool.clock.now) is (shape == "hub")


def test_small_pool_relays_responses_past_an_unnoticed_firewall():
    pool = FirewalledPool(servers=1, clients=6)
    pool.cut(pool.clients[0], pool.clients[1:2])
    assert count_query_acks(pool) == 7


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
def test_restarting_the_only_hub_behind_reject_rules_omits_none_of_many_members(shape):
    pool = behind(shape, servers=1, clients=32, rejects=True)
    [hub] = pool.servers
    for down_s, host_too in (3, False), (30, True):
        hub.crash(host_too=host_too)
        pool.run_for(down_s)
        hub.restart()
        pool.run_for(10)
    assert {name for _, name in pool.wrongly_omitted} <= {hub.name}
