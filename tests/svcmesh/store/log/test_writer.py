"""Saves are reported in order and only once durable, even with a slow or failing disk."""

import asyncio
import errno
import sys
import threading
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any

import pytest

from svcmesh.errors import StorageError
from svcmesh.raft.effects import Save
from svcmesh.raft.types import EntryKind, HardState, LogEntry, LogIndex, SaveToken, Term
from svcmesh.store.log import disk as disk_files
from svcmesh.store.log import writer
from svcmesh.store.log.disk import RaftDisk, frame_of
from svcmesh.store.log.writer import RaftWriter, sleep_again_at
from tests.patience import until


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
