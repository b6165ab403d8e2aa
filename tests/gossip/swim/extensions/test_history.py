"""The history of each member's state changes, with their originators and reasons."""

from dataclasses import replace

from gossip.config import lan
from gossip.swim.extensions.history import MEMBERS_MAX, STEPS_MAX, History, Reason, Step
from gossip.types import Incarnation, MemberName
from gossip.wire.messages import PushPull, Suspect
from tests.gossip.machines import (
    ME,
    Bench,
    alive,
    dead,
    leave_intent,
    name,
    node,
    suspect,
    user,
)

Change = tuple[Step, str, Reason | None]
NO_TCP = replace(lan(), tcp_pings=False)


def history_of(bench: Bench, of: MemberName) -> list[Change]:
    return [(change.step, change.by, change.reason) for change in bench.machine.accusations(of)]


def test_member_never_suspected_has_no_history() -> None:
    assert history_of(Bench(members=3), name(1)) == []


def test_suspicion_confirmation_and_refutation_are_recorded_in_order() -> None:
    bench = Bench(members=5)
    bench.receive(suspect(name(1), 1, "m2"))
    bench.receive(Suspect(Incarnation(1), name(1), name(3), True))
    bench.receive(suspect(name(1), 1, "m2"))
    bench.receive(alive(1, 2))
    assert history_of(bench, name(1)) == [
        (Step.SUSPECTED, "m2", Reason.TIMEOUT),
        (Step.CONFIRMED, "m3", Reason.REFUSED),
        (Step.REFUTED, "m1", None),
    ]


def test_unresponsive_member_is_recorded_as_timed_out() -> None:
    bench = Bench(members=1, swim=NO_TCP)
    bench.peers_answer = False
    bench.run_for(20)
    assert history_of(bench, name(1)) == [
        (Step.SUSPECTED, ME, Reason.TIMEOUT),
        (Step.FAILED, ME, Reason.TIMEOUT),
    ]


def test_failure_records_the_accuser_and_return_is_recorded() -> None:
    bench = Bench(members=3)
    bench.receive(dead(name(1), 1, "m2"))
    bench.receive(alive(1, 2))
    assert history_of(bench, name(1)) == [
        (Step.FAILED, "m2", Reason.TIMEOUT),
        (Step.RETURNED, "m1", None),
    ]


def test_graceful_leave_is_attributed_to_the_member() -> None:
    bench = Bench(members=3)
    bench.receive(user(leave_intent(name(1), 5)))
    bench.receive(dead(name(1), 1, "m1"))
    assert history_of(bench, name(1)) == [
        (Step.LEAVING, "m1", Reason.LEAVE),
        (Step.LEFT, "m1", Reason.LEAVE),
    ]


def test_suspicion_from_push_pull_is_recorded_as_hearsay() -> None:
    bench = Bench(members=3)
    bench.exchange(PushPull(False, (node(1, 1, state=2),)))
    assert history_of(bench, name(1)) == [(Step.SUSPECTED, ME, Reason.HEARSAY)]


def test_suspicion_of_the_local_member_is_recorded_with_its_refutation() -> None:
    bench = Bench(members=3)
    bench.receive(suspect(ME, 1, "m2"))
    assert history_of(bench, ME) == [
        (Step.SUSPECTED, "m2", Reason.TIMEOUT),
        (Step.REFUTED, ME, None),
    ]


def test_the_history_is_bounded_in_steps_and_in_members() -> None:
    history = History()
    for number in range(3 * STEPS_MAX):
        history.record(
            name(1), Step.SUSPECTED, by=name(2), incarnation=Incarnation(number), now=0.0
        )
    assert [change.incarnation for change in history.of(name(1))] == [
        *range(2 * STEPS_MAX, 3 * STEPS_MAX)
    ]
    for number in range(2, MEMBERS_MAX + 2):
        history.record(name(number), Step.FAILED, by=ME, incarnation=Incarnation(1), now=1.0)
    assert history.of(name(1)) == ()
    assert history.of(name(2))


def test_restored_history_comes_first_and_duplicate_hearsay_is_ignored() -> None:
    before, history = Bench(members=1, swim=NO_TCP), History()
    before.peers_answer = False
    before.run_for(20)
    seen = before.machine.accusations(name(1))
    history.restore(name(1), seen)
    (incarnation,) = {step.incarnation for step in seen}
    history.record(
        name(1), Step.FAILED, by=name(2), incarnation=incarnation, now=1.0, reason=Reason.HEARSAY
    )
    assert history.of(name(1)) == seen
    history.record(name(1), Step.RETURNED, by=name(1), incarnation=incarnation, now=2.0)
    assert [change.step for change in history.of(name(1))] == [
        Step.SUSPECTED, Step.FAILED, Step.RETURNED,
    ]  # fmt: skip


def test_latest_lists_the_most_recently_updated_member_first() -> None:
    history = History()
    for about in (name(1), name(2), name(1)):
        history.record(about, Step.SUSPECTED, by=name(3), incarnation=Incarnation(1), now=1.0)
    assert history.latest(9) == [name(1), name(2)]
    assert history.latest(1) == [name(1)]
    assert history.noted == 3


def test_only_hearsay_that_repeats_the_last_change_is_skipped() -> None:
    history = History()
    changes = [(1, Reason.TIMEOUT), (1, Reason.TIMEOUT), (2, Reason.HEARSAY), (2, Reason.HEARSAY)]
    for incarnation, reason in changes:
        history.record(name(1), Step.FAILED, by=ME, incarnation=incarnation, now=0, reason=reason)
    assert [(one.incarnation, one.reason) for one in history.of(name(1))] == changes[:3]


def test_history_of_exactly_members_max_members_is_retained() -> None:
    history = History()
    for number in range(MEMBERS_MAX):
        history.record(name(number), Step.FAILED, by=ME, incarnation=Incarnation(1), now=1.0)
    assert history.of(name(0))
