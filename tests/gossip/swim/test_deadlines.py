"""The timer heap of the state machines."""

from collections.abc import Callable
from math import inf
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from gossip.swim.deadlines import Deadline, Deadlines


def test_timers_run_in_order_and_not_early() -> None:
    ran: list[str] = []
    deadlines = Deadlines()

    def recorder(what: str) -> Callable[[float], None]:
        return lambda _now: ran.append(what)

    for at, what in ((3.0, "c"), (1.0, "a"), (2.0, "b"), (2.0, "b too")):
        deadlines.call_at(at, recorder(what))
    deadlines.run_due(2.0)
    assert ran == ["a", "b", "b too"]
    assert deadlines.next_at == 3.0


def test_canceled_timer_does_not_run_or_affect_next_at() -> None:
    ran: list[float] = []
    deadlines = Deadlines()
    deadlines.cancel(deadlines.call_at(1.0, ran.append))
    deadlines.call_at(2.0, ran.append)
    assert deadlines.next_at == 2.0
    deadlines.run_due(5.0)
    assert ran == [5.0]
    assert deadlines.next_at == inf


def test_timer_scheduled_for_now_by_another_timer_runs() -> None:
    ran: list[float] = []
    deadlines = Deadlines()

    def arm_another(now: float) -> None:
        deadlines.call_at(now, ran.append)

    deadlines.call_at(1.0, arm_another)
    deadlines.run_due(1.5)
    assert ran == [1.5]


def test_repeated_arming_and_canceling_keeps_the_heap_small() -> None:
    deadlines = Deadlines()
    deadlines.call_at(0.5, lambda _now: None)
    for number in range(10_000):
        deadlines.cancel(deadlines.call_at(100.0 + number, lambda _now: None))
    assert len(deadlines) < 200


def test_rearmed_timer_runs_only_its_latest_action() -> None:
    ran: list[str] = []
    deadlines = Deadlines()
    moved, kept = Deadline(), Deadline()
    deadlines.arm(moved, 1.0, lambda _now: ran.append("too early"))
    deadlines.arm(kept, 2.0, lambda _now: ran.append("kept"))
    deadlines.arm(moved, 3.0, lambda _now: ran.append("from the front"))
    assert deadlines.next_at == 2.0
    deadlines.arm(moved, 1.5, lambda _now: ran.append("from behind"))
    assert deadlines.next_at == 1.5
    deadlines.run_due(5.0)
    assert ran == ["from behind", "kept"]
    assert deadlines.next_at == inf
    deadlines.arm(moved, 6.0, lambda _now: ran.append("again"))
    deadlines.run_due(6.0)
    assert ran[2:] == ["again"]
    assert not moved.is_armed


@given(st.lists(st.tuples(st.integers(0, 4), st.integers(0, 9)), max_size=60))
def test_next_at_is_always_the_earliest_armed_deadline(
    steps: list[tuple[int, int]],
) -> None:
    deadlines, timers = Deadlines(), [Deadline() for _ in range(5)]
    armed: dict[int, int] = {}
    for which, at in steps:
        if at:
            deadlines.arm(timers[which], at, lambda _now: None)
            armed[which] = at
        else:
            deadlines.cancel(timers[which])
            armed.pop(which, None)
        assert deadlines.next_at == min(armed.values(), default=inf)


def test_rearming_many_timers_keeps_their_order_and_a_bounded_heap() -> None:
    rng, deadlines, ran = Random(1), Deadlines(), list[float]()
    timers = [Deadline() for _ in range(100)]
    for _ in range(1500):
        at = rng.random()
        deadlines.arm(rng.choice(timers), at, lambda _now, at=at: ran.append(at))
        assert len(deadlines) <= 2 * len(timers) + 1
        assert deadlines.next_at == min(timer.at for timer in timers)
    deadlines.run_due(1.0)
    assert ran == sorted(timer.at for timer in timers)
