"""Lamport times decide which messages apply, also across joins and restarts (10.3, 10.8, 10.14)."""

import pytest

from gossip.serf.events import MemberStatus, QueryReceived, UserEventReceived
from gossip.serf.lamport import LamportClock, LamportTimes
from gossip.serf.members import as_member
from gossip.swim.effects import OpenPushPull
from gossip.types import MemberState, Peer
from gossip.wire.limits import LAMPORT_JUMP_MAX, LAMPORT_TIME_MAX
from gossip.wire.messages import PushPull, SerfState, UserEventEntry, UserEventSlot
from gossip.wire.serf import encode_serf
from tests.gossip.machines import (
    ME,
    Bench,
    address,
    drop_reasons,
    join_intent,
    leave_intent,
    node,
    of_type,
    user,
)
from tests.gossip.serf.messages import event, query
from tests.gossip.serf.serf_state import broadcasts, give_state, state_of

IMPLAUSIBLE = 2**40
RESTORED = LamportTimes(3, 4, 5)


def with_events(*ltimes):
    slots = tuple(UserEventSlot(ltime, (UserEventEntry("deploy", b""),)) for ltime in ltimes)
    return SerfState(1, {}, (), max(ltimes) + 1, slots, 1)


def delivered(bench):
    return [one.ltime for one in of_type(UserEventReceived, bench.effects)]


def answer(bench, stream_id, state):
    reply = PushPull(False, (node(1),), encode_serf(state))
    return bench.record(bench.machine.handle_push_pull_reply(stream_id, reply, now=bench.now))


@pytest.mark.parametrize(
    ("seen", "last"), [(1, 2 + LAMPORT_JUMP_MAX), (LAMPORT_TIME_MAX - 9, LAMPORT_TIME_MAX - 1)]
)
def test_clock_resumes_only_from_a_plausible_time(seen, last):
    clock = LamportClock()
    clock.witness(seen)
    clock.resume(last + 1)
    assert clock.seen == seen
    clock.resume(last)
    clock.increment()
    assert clock.seen == last + 1


@pytest.mark.parametrize(
    "message", [event(IMPLAUSIBLE), query(IMPLAUSIBLE), join_intent("m1", IMPLAUSIBLE)]
)
def test_message_with_an_implausible_time_is_neither_applied_nor_rebroadcast(message):
    bench = Bench(members=1)
    assert drop_reasons(bench.receive(user(message))) == ["serf-lamport-jump"]
    assert broadcasts(bench) == []


def test_implausible_time_in_a_push_pull_does_not_hide_real_events():
    bench = Bench()
    give_state(bench, with_events(IMPLAUSIBLE, 7))
    assert delivered(bench) == [7]


def test_restarted_member_delivers_only_what_is_newer_than_its_clocks():
    bench = Bench(clocks=RESTORED)
    assert bench.machine.clocks == RESTORED
    give_state(bench, with_events(4, 5))
    for ltime in (5, 6):
        bench.receive(user(query(ltime)))
    queries = [one.query.id.ltime for one in of_type(QueryReceived, bench.effects)]
    assert (delivered(bench), queries) == ([5], [6])


def test_joining_a_younger_pool_does_not_let_old_events_be_delivered_again():
    bench = Bench(clocks=RESTORED)
    answer(bench, bench.machine.join(address(1), now=bench.now)[0], with_events(1))
    bench.receive(user(event(4)))
    assert delivered(bench) == []


@pytest.mark.parametrize(("replay", "expected"), [(True, [7]), (False, [])])
def test_join_delivers_past_events_only_with_replay(replay, expected):
    bench = Bench(clocks=RESTORED)
    answer(bench, bench.machine.join(address(1), replay=replay, now=bench.now)[0], with_events(7))
    assert delivered(bench) == expected


def test_first_push_pull_counts_even_if_it_brings_nothing_new():
    bench = Bench()
    give_state(bench, state_of(bench))
    give_state(bench, with_events(7))
    assert delivered(bench) == [7]


@pytest.mark.parametrize(("clocks", "expected"), [(RESTORED, [7]), (None, [])])
def test_first_reconnect_is_a_join_that_replays_only_after_restored_clocks(clocks, expected):
    bench = Bench(clocks=clocks, known_peers=[Peer("m1", address(1))])
    effects = bench.run_for(0)
    while dials := of_type(OpenPushPull, effects):
        effects = answer(bench, dials[0].stream_id, with_events(7))
    assert delivered(bench) == expected
    assert set(broadcasts(bench)) == {join_intent(ME, bench.machine.clocks.member)}


@pytest.mark.parametrize(("ltime", "expected"), [(5, 6), (6, 7)])
def test_leave_intent_is_refuted_unless_older_than_the_last_refutation(ltime, expected):
    bench = Bench(members=1)
    for each in (5, ltime):
        bench.receive(user(leave_intent(ME, each)))
    assert set(broadcasts(bench)) == {join_intent(ME, expected)}


def test_left_members_of_a_peer_do_not_override_those_that_are_alive():
    bench = Bench(members=1, known_peers=[Peer("m2", address(2))])
    give_state(bench, SerfState(9, {"m1": 5}, (ME, "m1", "m2"), 1, (), 1))
    assert {one.status for one in bench.machine.members()} == {MemberStatus.ALIVE}
    assert state_of(bench).status_ltimes == {ME: 9, "m1": 0}
    assert bench.machine.failed_peers() == []


def test_stale_prune_intent_does_not_remove_a_member_later():
    bench = Bench(members=1)
    bench.receive(user(leave_intent("m1", 5)))
    bench.receive(user(leave_intent("m1", 4, prune=True)))
    bench.run_for(7)
    assert bench.machine.member("m1") is not None


@pytest.mark.parametrize("has_reconciler", [True, False])
def test_restored_failure_that_a_peer_lacks_is_kept_only_for_the_reconciler(has_reconciler):
    bench = Bench()
    bench.machine.reconciler.is_in_use = has_reconciler
    bench.machine.recall_failed([(as_member(node(1, state=MemberState.DEAD)), bench.now)])
    give_state(bench, with_events(1))
    assert bool(bench.machine.failed()) == has_reconciler
