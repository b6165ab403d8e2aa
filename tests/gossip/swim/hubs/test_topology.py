"""The roles of members, and the choice of peers that follows from them."""

import pytest

from gossip.swim.effects import OpenPushPull, OpenTcpPing
from gossip.swim.relays import note_ack, ping_indirectly
from gossip.swim.tcp_ping import TcpPinger
from gossip.wire.messages import (
    IndirectPing,
    UserMessage,
)
from tests.gossip.machines import (
    ME,
    address,
    alive,
    of_type,
)
from tests.gossip.swim.hubs.bench import TAGS, HubBench, recipients


@pytest.mark.parametrize(
    ("role", "state", "hubs", "hub_count", "dependents"),
    [
        ("H", "alive", 1, 1, 0),
        ("R", "alive", 0, 1, 0),
        ("H", "suspect", 0, 1, 0),
        ("H", "left", 0, 0, 0),
        ("d", "suspect", 0, 0, 1),
        ("d", "left", 0, 0, 0),
    ],
)
def test_member_is_counted_by_its_role_and_state(role, state, hubs, hub_count, dependents):
    bench = HubBench("o o")
    topology = bench.topology
    bench.receive(alive(1, 2, tags=TAGS[role]))
    bench.put(1, state)
    assert (len(topology.hubs), topology.hub_count) == (hubs, hub_count)
    assert len(topology.dependents) == len(topology.causes) == dependents
    bench.call(bench.swim.discard, "m1")
    assert (topology.hub_count, topology.dependents) == (0, {})


def test_reporters_and_the_revision_follow_each_change_of_a_cause():
    bench = HubBench("o 0000")
    revision = bench.topology.revision
    assert bench.topology.reporters(ME) == ["m1", "m2", "m3"]
    assert [bench.set_role(1, role) for role in "0ddo"] == [False, True, False, True]
    assert bench.topology.reporters(ME) == ["m2", "m3", "m4"]
    assert bench.topology.revision == revision + 2


@pytest.mark.parametrize(("own", "expected"), [("H", [1, 2, 3]), ("o", [1, 2]), ("d", [1])])
def test_only_members_with_a_path_are_relays_and_get_reachability_checks(own, expected):
    bench = HubBench(f"{own} Hodo", indirect_count=3)
    ping_indirectly(bench.context, bench.packets, bench.entry(4), 7, count=3)
    assert recipients(IndirectPing, bench.effects) == expected
    for entry in map(bench.entry, (1, 2, 3)):
        entry.tcp_reached = False
        bench.call(TcpPinger(bench.context, bench.effects.append).check_reachability, entry)
    assert [dial.to for dial in of_type(OpenTcpPing, bench.effects)] == [*map(address, expected)]


def test_hub_is_not_remembered_as_a_useful_relay():
    bench = HubBench("o oHo", ring_pings=True)
    for number in (1, 2, 3, 9):
        note_ack(bench.context, "m3", address(number))
    assert bench.context.useful_relay == "m1"


def test_every_hub_serves_every_dependent():
    bench = HubBench("H HHHH" + "d" * 12)
    assert len(bench.topology.served()) == 12
    bench.set_role(0, "d")
    assert bench.topology.served() == []


@pytest.mark.parametrize(
    ("roles", "age_s", "expected"),
    [("H dd", 60, False), ("H dd", 59, True), ("H ddd", 60, True), ("o ddd", 0, False)],
)
def test_hub_is_overloaded_for_a_minute_or_with_many_dependents(
    monkeypatch, roles, age_s, expected
):
    monkeypatch.setattr("gossip.swim.hubs.topology.DEPENDENTS_MAX", 2)
    topology = HubBench(roles).topology
    topology.overloaded_at = 0
    assert topology.is_overloaded(age_s) == expected


@pytest.mark.parametrize(
    ("roles", "partners"),
    [("o Hod", [1, 2]), ("o od", [1, 2]), ("d Hod", [1]), ("d Hdd", [1, 2, 3])],
    ids=["ordinary", "no hub", "dependent", "dependent beyond the limit"],
)
def test_push_pull_partners_depend_on_the_roles(monkeypatch, roles, partners):
    monkeypatch.setattr("gossip.swim.hubs.topology.DEPENDENTS_MAX", 2)
    exchanges = of_type(OpenPushPull, HubBench(roles, push_pull_interval_s=1).run_for(20))
    assert {one.to for one in exchanges} == {*map(address, partners)}


@pytest.mark.parametrize(("own", "expected"), [("o", {1}), ("d", {1, 2})])
def test_member_of_the_mesh_does_not_spend_its_gossip_on_dependents(own, expected):
    bench = HubBench(f"{own} Hd", gossip_nodes=1)
    for _ in range(10):
        bench.user_rumors.queue(b"news")
        bench.run_for(0.2)
    assert set(recipients(UserMessage, bench.effects)) == expected
