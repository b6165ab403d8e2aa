"""Saves are reported in order and only once durable, even with a slow or failing disk."""

import asyncio
import errno
import sys
import threading
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from unittest.mock import Mock, patch

import pytest

from svcmesh.errors import StorageError
from svcmesh.raft.effects import Save
from svcmesh.raft.types import EntryKind, HardState, LogEntry, LogIndex, SaveToken, Term
from svcmesh.store.log import disk as disk_files
from svcmesh.store.log import writer
from svcmesh.store.log.disk import MemoryDisk, RaftDisk, frame_of
from svcmesh.store.log.writer import RaftWriter, sleep_again_at
from tests.support.patience import until
from tests.svcmesh.store.log.disks import loaded


def save(number: int) -> Save:
    entry = LogEntry(LogIndex(number), Term(1), EntryKind.COMMAND, b"x")
    return Save(SaveToken(number), HardState(Term(1)), (entry,))


class WatchedDisk(RaftDisk):
    """A disk that can block or fail on demand, and counts write attempts."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.may_go_on = threading.Event()
        self.may_go_on.set()
        self.room_bytes = 10**9
        self.writes = 0

    def append(self, hard_state: HardState, entries: Sequence[LogEntry]) -> None:
        assert threading.current_thread() is not threading.main_thread()
        self.writes += 1
        self.may_go_on.wait(60)
        frame = frame_of(hard_state, entries)
        if len(frame) > self.room_bytes:
            # Like a disk that fills up, write the part that fits.
            with (self._directory / "log").open("r+b") as file:
                file.seek(self.log_bytes)
                file.write(frame[: self.room_bytes])
            raise StorageError("no space")
        super().append(hard_state, entries)


class Bench:
    """A `RaftWriter` and a record of its callbacks."""

    def __init__(self, directory: Path) -> None:
        self.disk = WatchedDisk(directory)
        self.disk.load()
        self.reported: list[object] = []
        self.writer = RaftWriter(
            self.disk,
            on_saved=self.reported.append,
            on_failure=lambda error: self.reported.append(str(error)),
            on_recovery=lambda: self.reported.append("accepted"),
        )

    async def save(self, *numbers: int) -> None:
        """Request saves in one loop iteration and wait until they are durable."""
        for number in numbers:
            self.writer.save(save(number))
        await until(lambda: self.reported[-1:] == [numbers[-1]])

    def entries(self) -> list[int]:
        again = RaftDisk(self.disk._directory)
        found: list[int] = [entry.index for entry in again.load().entries]
        again.close()
        return found


def run(directory: Path, scenario: Callable[[Bench], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        bench = Bench(directory)
        try:
            await scenario(bench)
        finally:
            bench.disk.may_go_on.set()
            await bench.writer.close()
            bench.disk.close()

    asyncio.run(main())


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the event loop block for as long as each write takes."""
    monkeypatch.setattr(writer, "WAIT_S", 60.0)


def test_saves_in_one_loop_iteration_become_one_write(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        await bench.save(1, 2, 3)
        assert (bench.reported, bench.disk.writes) == ([3], 1)
        assert bench.entries() == [1, 2, 3]

    run(tmp_path, scenario)


def test_later_entries_in_a_batch_replace_earlier_ones(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        await bench.save(1, 2, 3, 4, 2, 3)
        assert bench.disk.writes == 1
        assert bench.entries() == [1, 2, 3]

    run(tmp_path, scenario)


@pytest.mark.usefixtures("patient")
def test_fast_write_is_reported_in_the_same_loop_iteration(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        for number in range(1, 4):
            bench.writer.save(save(number))
            await asyncio.sleep(0)
            assert bench.reported[-1:] == [number]
        bench.writer.save(save(4), at_once=True)
        assert bench.reported[-1:] == [4]

    run(tmp_path, scenario)


def test_hung_disk_does_not_block_event_loop(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        bench.disk.may_go_on.clear()
        bench.writer.save(save(1))
        await until(lambda: bench.disk.writes)
        for number in (2, 3):
            bench.writer.save(save(number))
            await asyncio.sleep(0.005)
        assert (bench.reported, bench.disk.writes) == ([], 1)
        bench.disk.may_go_on.set()
        await until(lambda: bench.reported == [1, 3])
        assert bench.disk.writes == 2
        assert bench.entries() == [1, 2, 3]

    run(tmp_path, scenario)


def test_stalled_disk_is_reported_as_failing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writer, "STALLED_S", 0.02)

    async def scenario(bench: Bench) -> None:
        bench.disk.may_go_on.clear()
        bench.writer.save(save(1))
        stalled = "no Raft log write has completed for 0.02 s"
        await until(lambda: bench.reported == [stalled])
        await asyncio.sleep(0.05)
        bench.disk.may_go_on.set()
        await until(lambda: bench.reported == [stalled, "accepted", 1])

    run(tmp_path, scenario)


@pytest.mark.usefixtures("patient")
def test_save_is_not_reported_before_it_is_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[int] = []

    async def scenario(bench: Bench) -> None:
        append = RaftDisk.append

        def noted(disk: RaftDisk, state: HardState, entries: Sequence[LogEntry]) -> None:
            assert len(bench.reported) == len(synced)
            append(disk, state, entries)
            synced.append(len(entries))

        monkeypatch.setattr(RaftDisk, "append", noted)
        for number in range(1, 6):
            bench.writer.save(save(number))
            assert len(bench.reported) == len(synced)
            await until(lambda number=number: bench.reported[-1:] == [number])
        assert len(synced) == 5

    run(tmp_path, scenario)


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("in_order", [False, True])
def test_event_loop_runs_during_another_disk_job(tmp_path: Path, in_order: bool) -> None:
    async def scenario(bench: Bench) -> None:
        entered, may_go_on = threading.Event(), threading.Event()

        def job() -> None:
            entered.set()
            may_go_on.wait(60)

        waiting = asyncio.create_task(bench.writer.run(job, in_order=in_order))
        await until(entered.is_set)
        bench.writer.save(save(1))
        if in_order:
            await asyncio.sleep(0.02)
            assert bench.reported == []
        else:
            # A concurrent job does not delay log writes.
            await until(lambda: bench.reported == [1])
        may_go_on.set()
        await waiting
        await until(lambda: bench.reported == [1])

    run(tmp_path, scenario)


def test_job_runs_after_earlier_saves(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        await bench.save(1)
        bench.writer.save(save(2))
        sizes: list[int] = []
        await bench.writer.run(lambda: sizes.append(bench.disk.log_bytes))
        assert bench.reported == [1, 2]
        assert sizes == [bench.disk.log_bytes]

    run(tmp_path, scenario)


def test_reports_added_during_a_drain_are_not_lost() -> None:
    async def main() -> None:
        reports = writer._Reports(asyncio.get_running_loop())
        heard, told = list[int](), range(100_000)

        def hear(number: int) -> None:
            heard.append(number)

        def tell() -> None:
            for number in told:
                reports.add(hear, number)

        thread = threading.Thread(target=tell)
        thread.start()
        await until(lambda: len(heard) == len(told))
        thread.join()
        assert heard == list(told)

    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        asyncio.run(main())
    finally:
        sys.setswitchinterval(interval_s)


@pytest.mark.usefixtures("quick_retries")
@pytest.mark.parametrize("room_bytes", [0, 10, 30])
def test_failed_write_is_retried_when_space_is_freed(tmp_path: Path, room_bytes: int) -> None:
    async def scenario(bench: Bench) -> None:
        await bench.save(1)
        bench.disk.room_bytes = room_bytes
        for number in (2, 3, 4):
            bench.writer.save(save(number))
        await until(lambda: bench.disk.writes > 3)
        assert bench.reported == [1, "no space"]
        bench.writer.save(save(5))
        bench.disk.room_bytes = 10**9
        await until(lambda: bench.reported[-1:] == [5])
        assert bench.reported == [1, "no space", "accepted", 4, 5]
        assert bench.entries() == [1, 2, 3, 4, 5]

    run(tmp_path, scenario)


@pytest.mark.usefixtures("quick_retries")
def test_failed_rewrite_is_retried_when_space_is_freed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(bench: Bench) -> None:
        await bench.save(1, 2, 3)
        with monkeypatch.context() as full:
            full.setattr(disk_files.os, "fsync", refuse)
            bench.writer.rewrite(HardState(Term(1)), save(1).entries)
            bench.writer.save(save(2))
            await until(lambda: len(bench.reported) == 2)
            # Each retry creates the file again for a moment.
            await until(lambda: not (tmp_path / "log.tmp").exists())
        await until(lambda: bench.reported[-1:] == [2])
        assert bench.reported[2:] == ["accepted", 2]
        assert bench.entries() == [1, 2]

    def refuse(_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    run(tmp_path, scenario)


def test_writer_closes_while_disk_is_failing(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        bench.disk.room_bytes = 0
        bench.writer.save(save(1))
        await until(lambda: bench.reported == ["no space"])

    run(tmp_path, scenario)


@pytest.fixture
def quick_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, "RETRY_S", 0.002)


@pytest.mark.parametrize("slept_s", [0.002, 0.02])
def test_timed_out_waits_take_at_most_one_percent_of_loop_time(slept_s: float) -> None:
    sleep_at, now, wasted_s = 0.0, 0.0, 0.0
    while now < 1000.0:
        if now >= sleep_at:
            sleep_at = sleep_again_at(now, now + slept_s)
            wasted_s += slept_s
        now += slept_s
    assert 0 < wasted_s <= 0.01 * now + slept_s


def test_batch_stores_the_hard_state_of_its_last_save(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        bench.writer.save(save(1))
        bench.writer.save(Save(SaveToken(2), HardState(Term(2), "voted"), ()))
        await until(lambda: bench.reported == [2])
        assert loaded(tmp_path).hard_state == HardState(Term(2), "voted")

    run(tmp_path, scenario)


def test_save_before_a_rewrite_is_written_only_once(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        bench.writer.save(save(1))
        bench.writer.rewrite(HardState(Term(1)), ())
        await asyncio.sleep(0)
        assert await bench.writer.close()
        assert (bench.reported, bench.entries()) == ([1], [])

    run(tmp_path, scenario)


@pytest.mark.parametrize("in_order", [False, True])
def test_error_of_a_job_is_raised_to_its_caller(tmp_path: Path, in_order: bool) -> None:
    async def scenario(bench: Bench) -> None:
        with pytest.raises(StorageError):
            await bench.writer.run(Mock(side_effect=StorageError("full")), in_order=in_order)
        await bench.save(1)

    run(tmp_path, scenario)


def test_close_finishes_the_writes_or_reports_a_hung_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(bench: Bench) -> None:
        bench.disk.may_go_on.clear()
        bench.writer.save(save(1))
        with monkeypatch.context() as impatient:
            impatient.setattr(writer, "CLOSE_S", 0)
            assert not await bench.writer.close()
        bench.disk.may_go_on.set()
        assert await bench.writer.close()
        assert bench.entries() == [1]

    run(tmp_path, scenario)


def test_writes_after_one_that_still_fails_at_close_are_dropped(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        bench.disk.room_bytes = 0
        bench.writer.save(save(1))
        bench.writer.rewrite(HardState(Term(1)), save(1).entries)
        assert await bench.writer.close()
        assert (bench.reported, bench.entries()) == (["no space"], [])

    run(tmp_path, scenario)


class StallTimer:
    """Takes over the event loop's timers for `STALLED_S`, so that a test can let them expire."""

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        self._call_later, self.armed = loop.call_later, list[Callable[[], None]]()
        loop.call_later = self._arm

    def _arm(self, delay_s: float, callback: Callable[..., None], *args: object) -> object:
        if delay_s != writer.STALLED_S:
            return self._call_later(delay_s, callback, *args)
        self.armed.append(call := partial(callback, *args))
        return Mock(cancel=lambda: call in self.armed and self.armed.remove(call))

    def expire(self) -> None:
        due, self.armed = self.armed, []
        for call in due:
            call()


@pytest.mark.parametrize("earlier", ["saves", "job"])
@pytest.mark.parametrize("is_idle_between", [False, True])
def test_disk_is_stalled_only_after_a_whole_period_with_work_but_no_progress(
    tmp_path: Path, earlier: str, is_idle_between: bool
) -> None:
    async def scenario(bench: Bench) -> None:
        timer = StallTimer()
        if earlier == "saves":
            await bench.save(1)
            await bench.save(2)
        else:
            await bench.writer.run(lambda: None)
            # The job's result arrives before the report that the writer has finished it.
            await bench.save(1)
        for _ in range(3 * is_idle_between):
            timer.expire()
        bench.disk.may_go_on.clear()
        bench.writer.save(save(1), at_once=True)
        if not is_idle_between:
            timer.expire()
        assert not any(isinstance(report, str) for report in bench.reported)
        assert len(timer.armed) == 1
        timer.expire()
        assert "no Raft log write" in bench.reported[-1]
        bench.disk.may_go_on.set()
        await bench.writer.close()
        assert timer.armed == []

    run(tmp_path, scenario)


def test_writer_that_has_finished_its_jobs_stops_watching_for_a_stall(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        timer = StallTimer()
        bench.writer.save(save(1))
        for _ in range(2):
            bench.writer.rewrite(HardState(Term(1)), ())
        await asyncio.sleep(0)
        await until(lambda: timer.expire() or not timer.armed)

    run(tmp_path, scenario)


def test_idle_thread_waits_for_a_job_instead_of_polling(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(_: Bench) -> None:
        await until(lambda: jobs.get.called)

    monkeypatch.setattr(writer, "SimpleQueue", lambda: jobs)
    jobs = Mock(wraps=SimpleQueue())
    run(tmp_path, scenario)


def test_long_job_is_not_a_stall(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        timer = StallTimer()
        bench.disk.may_go_on.clear()
        job = asyncio.create_task(bench.writer.run(bench.disk.may_go_on.wait))
        await asyncio.sleep(0)
        timer.expire()
        bench.disk.may_go_on.set()
        await job
        assert bench.reported == []

    run(tmp_path, scenario)


@pytest.mark.usefixtures("patient")
def test_event_loop_blocks_for_no_write_while_another_job_uses_the_disk(tmp_path: Path) -> None:
    async def scenario(bench: Bench) -> None:
        job = asyncio.create_task(bench.writer.run(lambda: None, in_order=False))
        await asyncio.sleep(0)
        bench.writer.save(save(1), at_once=True)
        assert bench.reported == []
        await job
        await until(lambda: bench.reported == [1])
        bench.writer.save(save(2), at_once=True)
        assert bench.reported == [1, 2]

    run(tmp_path, scenario)


def test_event_loop_does_not_block_again_soon_after_a_wait_timed_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(bench: Bench) -> None:
        bench.disk.may_go_on.clear()
        bench.writer.save(save(1), at_once=True)
        bench.disk.may_go_on.set()
        await until(lambda: bench.reported == [1])
        monkeypatch.setattr(writer, "WAIT_S", 60.0)
        bench.writer.save(save(2), at_once=True)
        assert bench.reported == [1]

    monkeypatch.setattr(writer, "WASTED_WAIT_SHARE", 1e-9)
    run(tmp_path, scenario)


async def test_save_to_memory_is_reported_at_once_but_never_before_earlier_jobs() -> None:
    disk, saved = MemoryDisk(), list[int]()
    memory = RaftWriter(disk, on_saved=saved.append, on_failure=Mock(), on_recovery=Mock())
    memory.save(save(1), at_once=True)
    assert (saved, disk.log_bytes > 0) == ([1], True)
    memory.rewrite(HardState(), ())
    memory.save(save(2), at_once=True)
    assert saved == [1]
    assert await memory.close()
    assert saved == [1, 2]


async def test_report_that_raises_does_not_hold_back_later_ones() -> None:
    loop, later = asyncio.get_running_loop(), Mock()
    loop.set_exception_handler(handler := Mock())
    reports = writer._Reports(loop)
    reports.add(lambda: 1 // 0)
    reports.add(later)
    await until(lambda: later.called)
    assert handler.call_count == 1


async def test_report_that_arrives_as_a_wait_times_out_does_not_end_the_next_wait() -> None:
    reports, report = writer._Reports(asyncio.get_running_loop()), Mock()
    arrived = reports._arrived

    def acquire(timeout: float = -1) -> bool:
        if timeout == 60:
            reports.add(report)
            return False
        return arrived.acquire(timeout=timeout)

    reports._arrived = Mock(acquire=acquire, release=arrived.release)
    assert (reports.sleep(60), report.call_count) == (True, 1)
    assert not reports.sleep(0)


async def test_delivering_the_last_report_leaves_the_event_loop_idle() -> None:
    loop = asyncio.get_running_loop()
    reports = writer._Reports(loop)
    reports.add(lambda: None)
    with patch.object(loop, "call_soon") as call_soon:
        assert reports.sleep(0)
    call_soon.assert_not_called()
