"""Measuring stalls of a real event loop."""

import asyncio
import selectors
import signal
import socket
import time
from collections.abc import Callable, Coroutine

import pytest

from gossip import LoopMonitor, WatchedEventLoop
from gossip.driver.loop_monitor import WatchedSelector
from tests.gossip.driver.pool import started
from tests.support.patience import until


@pytest.mark.parametrize("kind", [WatchedEventLoop, asyncio.SelectorEventLoop])
def test_blocked_loop_is_counted_as_a_stall(
    kind: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    async def scenario() -> None:
        async with started("a") as a:
            await asyncio.sleep(0.05)
            time.sleep(0.7)  # noqa: ASYNC251  # this is the fault
            await until(lambda: a.gossip.counters["stalls"] >= 1)
            assert a.gossip.counters["stalled_ms"] >= 250
            assert a.gossip.loop_lag_s >= 0.25

    run(scenario(), kind)


def test_watched_loop_reports_a_slow_iteration_without_a_timer() -> None:
    async def scenario() -> None:
        delays: list[float] = []
        monitor = LoopMonitor(delays.append)
        await asyncio.sleep(0)
        time.sleep(0.05)  # noqa: ASYNC251  # this is the fault
        # Two iterations: one ends the slow iteration, and the next runs the callback.
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert max(delays) >= 0.04
        assert monitor.worst_s == max(delays)
        monitor.close()

    watched(scenario())


def test_a_wait_that_ends_late_is_a_stall_of_the_process() -> None:
    # The clock is read on creation, and at the start and end of each wait.
    selector = WatchedSelector(clock=iter((10.0, 10.001, 10.002, 10.003, 10.703)).__next__)
    delays: list[float] = []
    selector.listen(delays.append)
    selector.select(0.0)
    assert delays == []
    selector.select(0.1)
    assert delays == [pytest.approx(0.6)]
    selector.close()


def test_data_received_during_a_stall_is_returned_before_timers_run() -> None:
    receiver, sender = socket.socketpair()
    selector = WatchedSelector()
    selector.register(receiver, selectors.EVENT_READ)

    def outlast(*_: object) -> None:
        sender.send(b"answer")
        time.sleep(0.1)

    before = signal.signal(signal.SIGALRM, outlast)
    signal.setitimer(signal.ITIMER_REAL, 0.01)
    try:
        assert [key.fileobj for key, _ in selector.select(0.05)] == [receiver]
    finally:
        signal.signal(signal.SIGALRM, before)
        selector.close()
        receiver.close()
        sender.close()


def test_a_quiet_watched_loop_does_not_wake_up() -> None:
    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, WatchedEventLoop)
        monitor = LoopMonitor(lambda _: None)
        await asyncio.sleep(0)
        turns = 0
        select = loop.watched.select

        def counted(timeout: float | None = None) -> object:
            nonlocal turns
            turns += 1
            return select(timeout)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(loop.watched, "select", counted)
            await asyncio.sleep(0.5)
        # One for the sleep itself, and more only if the host is busy enough to cause a stall.
        assert turns <= 3
        monitor.close()

    watched(scenario())


def test_listener_callback_runs_without_waiting_for_the_next_timer() -> None:
    async def scenario() -> None:
        notified = asyncio.Event()
        monitor = LoopMonitor(lambda _: notified.set())
        await asyncio.sleep(0)
        time.sleep(0.02)  # noqa: ASYNC251  # this is the fault
        began_at = time.monotonic()
        async with asyncio.timeout(60):
            await notified.wait()
        assert time.monotonic() - began_at < 30
        monitor.close()

    watched(scenario())


def watched(scenario: Coroutine[None, None, None]) -> None:
    run(scenario, WatchedEventLoop)


def run(
    scenario: Coroutine[None, None, None], kind: Callable[[], asyncio.AbstractEventLoop]
) -> None:
    """Run on a loop that is subject to real stalls, unlike the default loop of other tests."""
    with asyncio.Runner(loop_factory=kind) as runner:
        runner.run(scenario)


def test_wait_without_a_timeout_is_never_late_and_a_removed_listener_hears_nothing():
    receiver, sender = socket.socketpair()
    delays = []
    with receiver, sender, WatchedSelector(clock=iter((0, 0, 9, 20, 30)).__next__) as selector:
        sender.send(b"ready")
        selector.register(receiver, selectors.EVENT_READ)
        selector.listen(delays.append)
        selector.select(None)
        selector.forget(delays.append)
        selector.select(1)
    assert delays == []
