"""A host that moves to another pool with its name and address does not merge the two pools."""

import pytest

from gossip.serf.events import PeerReplaced
from gossip.swim.effects import OpenPushPull, PingedWhileAlone
from gossip.swim.extensions.boundary import ANOTHER_POOL, IGNORE_S, PoolBoundary
from gossip.types import MemberState
from gossip.wire.messages import Ack, Alive, ErrorReply, PushPull
from gossip.wire.serf_values import encode_tags
from tests.gossip.machines import (
    ME,
    Bench,
    address,
    alive,
    dead,
    messages,
    name,
    node,
    of_type,
    ping,
    suspect,
)
from tests.gossip.swim.bench import ELSEWHERE, STATES, SwimBench


def host(number, identity, incarnation=1):
    return node(number, incarnation)._replace(meta=encode_tags({"id": identity}))


FORMER_SELF = host(9, "former")._replace(name=ME)


@pytest.fixture
def bench():
    """A member whose only peer is m2. The old pool's member is m1, which sends the pings."""
    bench = Bench(tags={"id": "new"}, identity_tag="id")
    bench.receive(alive(2, tags={"id": "two"}))
    return bench


def sync(bench, *nodes):
    reply, _ = bench.machine.handle_push_pull(
        PushPull(False, nodes), source=address(1), now=bench.now
    )
    return reply


def acks(bench):
    """Return whether m1 gets an ack by UDP, and by TCP."""
    by_udp = of_type(Ack, messages(bench.receive(ping(1), source=address(1))))
    return bool(by_udp), bench.machine.handle_tcp_ping(ping(1), now=bench.now) is not None


def test_ack_to_a_non_member_carries_no_rumors(bench):
    assert list(map(type, messages(bench.receive(ping(1), source=address(1))))) == [Ack]


@pytest.mark.parametrize("namesake", [(), (host(2, "another"),)])
def test_sync_for_a_former_host_is_refused_and_its_pool_is_ignored_for_a_while(bench, namesake):
    assert sync(bench, FORMER_SELF, host(1, "one"), *namesake) == ErrorReply(ANOTHER_POOL)
    assert (bench.machine.member(name(1)), acks(bench)) == (None, (False, False))
    assert messages(bench.receive(ping(1), source=address(2)))

    bench.run_for(IGNORE_S + 1)
    assert acks(bench) == (True, True)


def test_sync_for_a_former_host_is_merged_if_it_has_a_known_peer(bench):
    assert isinstance(sync(bench, FORMER_SELF, host(1, "one"), host(2, "two")), PushPull)
    assert bench.machine.member(name(1)) is not None


def test_join_ends_the_ignoring_of_a_refused_pool(bench):
    sync(bench, FORMER_SELF, host(1, "one"))
    bench.exchange(PushPull(True, (FORMER_SELF, host(1, "one")._replace(state=2))))
    assert acks(bench) == (True, True)


def test_unknown_accuser_gets_no_refutation_but_one_request_for_its_members(bench):
    effects = [
        effect
        for incarnation in (5, 9)
        for effect in bench.receive(suspect(ME, incarnation, "m1"), source=address(1))
    ]
    assert of_type(Alive, messages(effects)) == []
    pulls = [(pull.to, pull.state) for pull in of_type(OpenPushPull, effects)]
    assert pulls == [(address(1), PushPull(False, ()))]


@pytest.mark.parametrize(("sender", "identity"), [(2, "two"), (3, "another")])
def test_new_host_replaces_a_member_only_through_another_member(bench, sender, identity):
    bench.receive(alive(2, 5, tags={"id": "another"}), source=address(sender))
    assert bench.machine.member(name(2)).tags["id"] == identity


@pytest.mark.parametrize(("identity", "is_pushed"), [("two", True), ("another", False)])
def test_redial_requires_the_identity_of_the_failed_member(bench, identity, is_pushed):
    bench.receive(dead(name(2), 1, "x"))
    pull = next(one for one in of_type(OpenPushPull, bench.run_for(60)) if one.state.join)
    reply = PushPull(True, (host(2, identity, 5),))
    effects = bench.machine.handle_push_pull_reply(pull.stream_id, reply, now=bench.now)
    assert bool(of_type(OpenPushPull, effects)) is is_pushed


@pytest.mark.parametrize(
    ("found", "is_replaced"),
    [(host(2, "another", 5), True), (host(2, "another", 5)._replace(port=1), False)],
)
def test_only_a_new_host_with_the_same_name_and_address_is_redialed_again(
    bench, found, is_replaced
):
    bench.receive(dead(name(2), 1, "x"))
    pull = next(one for one in of_type(OpenPushPull, bench.run_for(60)) if one.state.join)
    reply = PushPull(True, (found,))
    effects = bench.machine.handle_push_pull_reply(pull.stream_id, reply, now=bench.now)
    assert [one.member.name for one in of_type(PeerReplaced, effects)] == [name(2)] * is_replaced
    assert bool(bench.machine.failed_peers()) is is_replaced


def test_only_a_member_without_peers_reports_a_probe(bench):
    assert not of_type(PingedWhileAlone, bench.receive(ping(1), source=address(1)))
    effects = Bench().receive(ping(1), source=address(1))
    assert of_type(PingedWhileAlone, effects) == [PingedWhileAlone(address(1))]


def boundary_of(bench):
    return PoolBoundary(bench.context, bench.delegate)


def refusal(boundary, *nodes, join=False):
    return boundary.check(PushPull(join, nodes), is_reconnect=False, now=1024.0)


def refuse_all(_nodes, _is_reconnect):
    return "refused"


@pytest.mark.parametrize("known_as", [*STATES, "reaped"])
@pytest.mark.parametrize("listed_as", MemberState)
def test_periodic_sync_needs_admission_only_if_it_would_add_a_member(known_as, listed_as):
    bench = SwimBench(2, admit_pool=refuse_all)
    bench.put(1, known_as)
    adds = known_as not in ("alive", "suspect") and listed_as <= MemberState.SUSPECT
    assert bool(refusal(boundary_of(bench), node(1, 5, listed_as), node(2))) is adds


def test_join_and_known_name_at_a_new_address_always_need_admission():
    bench = SwimBench(1, admit_pool=refuse_all)
    boundary = boundary_of(bench)
    assert refusal(boundary, *bench.swim.nodes()) is None
    assert refusal(boundary, *bench.swim.nodes(), join=True) == "refused"
    assert refusal(boundary, node(1)._replace(port=1)) == "refused"
    assert refusal(boundary, node(1)._replace(addr=ELSEWHERE.packed)) == "refused"


@pytest.mark.parametrize(
    ("nodes", "reason"),
    [
        ([FORMER_SELF, host(2, "two")._replace(state=MemberState.DEAD)], ANOTHER_POOL),
        ([FORMER_SELF, host(2, "two")._replace(state=MemberState.SUSPECT)], None),
        ([host(9, "new")._replace(name=ME), host(1, "one")], None),
        ([node(9)._replace(name=ME), host(1, "one")], None),
        ([host(1, "one")], None),
    ],
    ids=["dead peer", "suspect peer", "same host", "no identity", "not listed"],
)
def test_sync_is_refused_only_for_a_former_host_without_a_live_common_peer(nodes, reason):
    bench = SwimBench(tags={"id": "new"})
    bench.receive(alive(2, tags={"id": "two"}))
    assert refusal(boundary_of(bench), *nodes) == reason


@pytest.mark.parametrize("state", [*STATES, "reaped"])
def test_address_in_a_refused_pool_is_ignored_unless_a_live_member_has_it(state):
    bench = SwimBench(2, admit_pool=refuse_all)
    bench.receive(alive(3, at=address(1)))
    bench.put(3, "dead")
    bench.put(1, state)
    bench.put(2, "dead")
    boundary = boundary_of(bench)
    refusal(boundary, node(1), node(4)._replace(addr=b"bad"), join=True)
    assert boundary.ignores(address(1)) is (state not in ("alive", "suspect"))
    assert not boundary.ignores(address(2))


def test_refused_addresses_accumulate_up_to_members_max():
    boundary = boundary_of(SwimBench(admit_pool=refuse_all, members_max=2))
    counts = []
    for number in range(1, 6):
        refusal(boundary, node(number))
        counts.append(sum(boundary.ignores(address(each)) for each in range(1, 6)))
        assert boundary.ignores(address(number))
    assert counts == [1, 2, 3, 1, 2]
