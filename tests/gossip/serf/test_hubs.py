"""Serf's part in a pool with hubs: the tag of a dependent, relayed responses and redialing."""

import pytest

from gossip.config import SerfConfig, SwimConfig
from gossip.serf import message_handler, queries, reconnect
from gossip.swim.drops import BAD_META
from gossip.swim.effects import OpenPushPull
from gossip.wire.messages import (
    Relay,
    UserMessage,
)
from tests.gossip.machines import (
    Bench,
    address,
    alive,
    dead,
    drop_reasons,
    of_type,
    suspect,
    user,
)
from tests.gossip.serf.queries import ACK, query, serf_sent
from tests.gossip.swim.hubs.bench import TAGS, is_hub, recipients


def pool(roles, **tags):
    """Return a member whose own role and whose peers' roles are given as for `HubBench`."""
    own, _, others = roles.partition(" ")
    swim, serf = SwimConfig(push_pull_interval_s=0), SerfConfig(reconnect_interval_s=3600)
    bench = Bench(is_hub=is_hub, tags=TAGS[own] | tags, swim=swim, serf=serf)
    for number, role in enumerate(others, 1):
        bench.receive(alive(number, tags=TAGS[role]))
    return bench


@pytest.mark.parametrize(("roles", "expected"), [("o H000", TAGS["i"]), ("o H00", {})])
def test_only_the_library_sets_the_tag_of_a_dependent(roles, expected):
    bench = pool(roles)
    assert bench.machine.local.tags == expected
    bench.machine.set_tags({"via_hubs": "mine", "zone": "a"}, now=bench.now)
    assert bench.machine.local.tags == expected | {"zone": "a"}


def test_tag_that_does_not_fit_is_reported():
    assert drop_reasons(pool("o H000", large="x" * 495).effects) == [BAD_META]


def test_leaving_member_does_not_become_a_dependent():
    bench = pool("o H00")
    bench.machine.leave(now=bench.now)
    bench.receive(alive(4, tags=TAGS["0"]))
    assert bench.machine.local.tags == {}


def test_own_event_goes_to_the_hubs_at_once():
    bench = pool("o oH")
    _, effects = bench.machine.user_event("deploy", b"", coalesce=False, now=bench.now)
    assert recipients(UserMessage, effects) == [2]


@pytest.mark.parametrize(
    ("roles", "copies"), [("o oHH", 1), ("o oHHo", 0), ("o dHHH", 3), ("d HH", 0), ("H dH", 0)]
)
def test_hubs_get_copies_of_a_response_that_a_firewall_may_block(monkeypatch, roles, copies):
    monkeypatch.setattr(queries, "HUB_COPY_MEMBERS_MAX", 4)
    effects = pool(roles).receive(user(query(flags=ACK)))
    assert sum(isinstance(message, Relay) for _, message in serf_sent(effects)) == copies


@pytest.mark.parametrize(("own", "dropped"), [("H", ["serf-too-many-relays"]), ("o", [])])
def test_only_a_hub_has_a_budget_for_relayed_responses(monkeypatch, own, dropped):
    monkeypatch.setattr(message_handler, "RELAYS_BURST", 1)
    bench = pool(f"{own} o")
    for _ in range(2):
        bench.receive(user(Relay(address(1).packed, 7946, "m1", b"\x05")))
    assert drop_reasons(bench.effects) == dropped
    assert bench.machine.topology.is_overloaded(bench.now) == bool(dropped)


@pytest.mark.parametrize(
    ("roles", "accuser", "dials_per_s", "counts"),
    [
        ("i H000", "m2", 50, range(3, 8)),
        ("i R000", "m2", 0.5, [1]),
        ("i H000", "m1", 50, [0]),
        ("i H000H", "m2", 50, [0]),
        ("i o000", "m2", 50, [0]),
        ("o Ho", "m2", 50, [0]),
    ],
    ids=["last hub", "many dependents", "left", "another hub", "not a hub", "not a dependent"],
)
def test_dependent_redials_its_last_hub(monkeypatch, roles, accuser, dials_per_s, counts):
    monkeypatch.setattr(reconnect, "HUB_DIALS_PER_S", dials_per_s)
    bench = pool(roles)
    for message in suspect("m1", 1, "m2"), dead("m1", 1, accuser):
        bench.receive(message)
    assert len(of_type(OpenPushPull, bench.run_for(4))) in counts
