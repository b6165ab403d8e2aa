"""Simulated processes that are held, blocked or busy."""

from svcmesh.simulate.clock import VirtualClock
from svcmesh.simulate.process import BATCH_MAX, QUEUE_MAX, Process


def process_of(service_s: float = 0.0) -> tuple[VirtualClock, Process, list[tuple[float, str]]]:
    clock = VirtualClock()
    log: list[tuple[float, str]] = []
    process = Process(clock, lambda *_: None, None, None, service_s=service_s)
    return clock, process, log


def test_busy_process_handles_messages_one_at_a_time() -> None:
    clock, process, log = process_of(service_s=1.0)
    for what in "abc":
        process.arrive(lambda what=what: log.append((clock.now, what)))
    clock.run_for(10)
    assert log == [(0.0, "a"), (1.0, "b"), (2.0, "c")]


def test_released_process_runs_timers_after_one_batch() -> None:
    clock, process, log = process_of()
    process.hold()
    process.turn(lambda: log.append((clock.now, "timer")))
    for number in range(BATCH_MAX + 2):
        process.arrive(lambda number=number: log.append((clock.now, str(number))))
    clock.run_for(5)
    assert log == []
    process.release()
    what = [label for _, label in log]
    assert what == [*map(str, range(BATCH_MAX)), "timer", str(BATCH_MAX), str(BATCH_MAX + 1)]
    assert {at for at, _ in log} == {5.0}


def test_blocked_process_runs_only_timers() -> None:
    clock, process, log = process_of()
    process.block()
    process.arrive(lambda: log.append((clock.now, "arrival")))
    process.turn(lambda: log.append((clock.now, "timer")))
    clock.run_for(1)
    assert log == [(0.0, "timer")]
    process.release()
    assert log == [(0.0, "timer"), (1.0, "arrival")]


def test_released_process_handles_messages_immediately() -> None:
    clock, process, log = process_of()
    process.hold()
    process.release()
    assert process.queue is None
    process.arrive(lambda: log.append((clock.now, "x")))
    assert log == [(0.0, "x")]


def test_hold_while_draining_stops_the_queue() -> None:
    clock, process, log = process_of()
    process.hold()
    process.arrive(process.hold)
    process.arrive(lambda: log.append((clock.now, "second")))
    process.release()
    assert log == []
    process.release()
    assert log == [(0.0, "second")]


def test_full_queue_drops_and_counts_messages() -> None:
    _, process, log = process_of()
    process.hold()
    for _ in range(QUEUE_MAX + 3):
        process.arrive(lambda: log.append((0.0, "x")))
    assert process.dropped == 3
    process.release()
    assert len(log) == QUEUE_MAX


def test_ended_process_handles_nothing() -> None:
    clock, process, log = process_of(service_s=1.0)
    process.arrive(lambda: log.append((clock.now, "a")))
    process.arrive(lambda: log.append((clock.now, "b")))
    process.end()
    clock.run_for(10)
    assert log == [(0.0, "a")]
