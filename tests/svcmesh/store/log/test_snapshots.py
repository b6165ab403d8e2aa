"""Snapshot triggers, log compaction, and sending snapshots to followers."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Iterator
from random import Random
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.errors import StorageError
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.config import RaftConfig
from svcmesh.raft.effects import SendSnapshot
from svcmesh.raft.machine import Raft
from svcmesh.raft.types import (
    EntryKind,
    HardState,
    LogEntry,
    LogIndex,
    Membership,
    ServerId,
    SnapshotMeta,
    Term,
)
from svcmesh.store.log import snapshots
from svcmesh.store.log.disk import ENTRY_BYTES, MemoryDisk
from svcmesh.store.log.on_loop import OnLoop
from svcmesh.store.log.snapshot_format import encode_snapshot
from svcmesh.store.log.snapshots import SnapshotMaker, trailing_entries
from svcmesh.store.log.writer import RaftWriter
from svcmesh.store.results import NoLeaderError

OWN, OTHER = ServerId("own"), ServerId("other")
TERM = Term(1)
FOUNDING = SnapshotMeta(LogIndex(0), Term(0), Membership((OWN,)))


class Applied:
    """A server that has applied all of its log."""

    is_active = True
    is_restoring = False

    def __init__(self, count: int) -> None:
        entries = [
            LogEntry(LogIndex(n), TERM, EntryKind.COMMAND, b"x") for n in range(1, count + 1)
        ]
        self.raft = Raft(
            RaftConfig(), OWN, hard_state=HardState(TERM), snapshot=FOUNDING, entries=entries,
            now=0.0, rng=Random(1),
        )  # fmt: skip
        self.raft.log.commit = self.applied = LogIndex(count)

    async def wait_until_readable(self) -> None:
        return

    def freeze(self) -> tuple[SnapshotMeta, Iterator[bytes]]:
        state = iter([b"state at ", str(self.applied).encode()])
        return self.raft.snapshot_meta(self.applied), state


class Bench:
    """A `SnapshotMaker` with a fake server and an in-memory disk."""

    def __init__(self, count: int, *, log_bytes: int) -> None:
        self.replica, self.disk = Applied(count), MemoryDisk()
        self.disk.log_bytes = log_bytes
        self.writer = RaftWriter(
            self.disk,
            on_saved=lambda _: None,
            on_failure=lambda _: None,
            on_recovery=lambda: None,
        )
        self.maker = SnapshotMaker(self.replica, self.disk, self.writer, OnLoop())


class Parts:
    """A fake transport that accepts up to `taken_max` snapshot chunks."""

    def __init__(self, taken_max: int = 1000) -> None:
        self.taken: list[bytes] = []
        self._taken_max = taken_max

    async def send_snapshot_part(
        self, request: SendSnapshot, offset: int, part: bytes, *, is_last: bool
    ) -> bool:
        assert (request.to, request.term, offset) == (OTHER, TERM, sum(map(len, self.taken)))
        if len(self.taken) >= self._taken_max:
            return False
        self.taken.append(part)
        return True


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots, "SNAPSHOT_ENTRIES", 50)
    monkeypatch.setattr(snapshots, "SNAPSHOT_LOG_BYTES", 1000)
    monkeypatch.setattr(snapshots, "LOG_BYTES_MAX", 10_000)
    monkeypatch.setattr(snapshots, "TRAILING_ENTRIES", 10)
    monkeypatch.setattr(snapshots, "CHUNK_BYTES", 16)


def run(
    scenario: Callable[[Bench], Coroutine[Any, Any, None]], count: int = 100, log_bytes: int = 2000
) -> None:
    async def main() -> None:
        bench = Bench(count, log_bytes=log_bytes)
        try:
            await scenario(bench)
        finally:
            await bench.writer.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("count", "log_bytes", "last_bytes", "is_due"),
    [
        (0, 20_000, 0, False),
        (49, 2000, 0, False),
        (50, 1000, 0, False),
        (50, 1001, 0, True),
        # The log is less than half the size of the last snapshot.
        (50, 1001, 4000, False),
        (50, 2001, 4000, True),
        # A few large entries.
        (1, 10_000, 0, False),
        (1, 10_001, 0, True),
        (1, 10_001, 30_000, False),
    ],
)
def test_snapshot_is_due_when_log_exceeds_thresholds(
    count: int, log_bytes: int, last_bytes: int, is_due: bool
) -> None:
    async def scenario(bench: Bench) -> None:
        bench.maker.size_bytes = last_bytes
        assert bench.maker.is_due is is_due

    run(scenario, count, log_bytes)


def test_snapshot_during_restore_is_due_only_for_a_very_large_log() -> None:
    async def scenario(bench: Bench) -> None:
        bench.replica.is_restoring = True
        assert not bench.maker.is_due
        bench.disk.log_bytes = snapshots.RESTORING_BYTES_MAX + 1
        assert bench.maker.is_due

    run(scenario, 50, 20_000)


def test_one_snapshot_runs_at_a_time_and_compacts_the_log() -> None:
    async def scenario(bench: Bench) -> None:
        maker, log = bench.maker, bench.replica.raft.log
        assert maker.begin_if_due()
        assert not maker.begin_if_due()
        await maker.make()
        assert (log.snapshot.index, log.first_index, log.last_index) == (100, 91, 100)
        with bench.disk.open_snapshot() as kept:
            assert (kept.meta.index, b"".join(kept.state())) == (100, b"state at 100")
        assert maker.size_bytes == len(b"state at 100")
        assert bench.disk.log_bytes == 10 * (ENTRY_BYTES + 1)
        assert not maker.begin_if_due()

    run(scenario)


def test_snapshot_superseded_by_leader_snapshot_does_not_compact(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    leaders = SnapshotMeta(LogIndex(200), TERM, FOUNDING.members)

    async def scenario(bench: Bench) -> None:
        log = bench.replica.raft.log

        def overtake(disk: MemoryDisk, meta: SnapshotMeta, state: Iterable[bytes]) -> None:
            assert (meta.index, b"".join(state)) == (100, b"state at 100")
            log.reset(leaders)
            bench.replica.applied = leaders.index

        monkeypatch.setattr(MemoryDisk, "write_snapshot", overtake)
        assert bench.maker.begin_if_due()
        await bench.maker.make()
        assert (log.snapshot, bench.disk.log_bytes) == (leaders, 2000)

    run(scenario)


@pytest.mark.parametrize("is_read", [False, True])
def test_snapshot_does_not_compact_if_raft_state_is_replaced(
    monkeypatch: pytest.MonkeyPatch, is_read: bool
) -> None:
    write = MemoryDisk.write_snapshot

    async def scenario(bench: Bench) -> None:
        anew = Applied(0).raft

        def begin_anew(disk: MemoryDisk, meta: SnapshotMeta, state: Iterable[bytes]) -> None:
            if is_read:
                state = list(state)
            bench.replica.raft, bench.replica.applied = anew, LogIndex(0)
            write(disk, meta, state)

        monkeypatch.setattr(MemoryDisk, "write_snapshot", begin_anew)
        assert bench.maker.begin_if_due()
        await bench.maker.make()
        assert (anew.log.snapshot, bench.disk.log_bytes) == (FOUNDING, 2000)
        if not is_read:
            with pytest.raises(StorageError, match="there is no snapshot"):
                bench.disk.open_snapshot()

    run(scenario)


def test_trailing_entries_are_bounded_by_count_and_size(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    log = Applied(100).raft.log
    assert trailing_entries(log, LogIndex(100)) == trailing_entries(log, LogIndex(50)) == 10
    assert trailing_entries(log, LogIndex(4)) == 4
    monkeypatch.setattr(snapshots, "TRAILING_BYTES", 3)
    assert trailing_entries(log, LogIndex(100)) == 3


@pytest.mark.parametrize("is_on_disk", [False, True])
def test_follower_is_sent_stored_or_temporary_snapshot(is_on_disk: bool) -> None:
    async def scenario(bench: Bench) -> None:
        if is_on_disk:
            assert bench.maker.begin_if_due()
            await bench.maker.make()
        transport = Parts()
        assert await bench.maker.send(SendSnapshot(OTHER, TERM), transport) == (100, True)
        meta = SnapshotMeta(LogIndex(100), TERM, FOUNDING.members)
        assert b"".join(transport.taken) == b"".join(encode_snapshot(meta, [b"state at ", b"100"]))
        assert len(transport.taken) > 3

    run(scenario)


def test_send_fails_if_follower_rejects_a_chunk() -> None:
    async def scenario(bench: Bench) -> None:
        transport = Parts(taken_max=2)
        assert await bench.maker.send(SendSnapshot(OTHER, TERM), transport) == (100, False)

    run(scenario)


def test_failed_snapshot_is_retried_only_after_a_delay(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(*_: object) -> None:
        raise StorageError("cannot write: No space left on device")

    async def scenario(bench: Bench) -> None:
        with monkeypatch.context() as full:
            full.setattr(MemoryDisk, "write_snapshot", refuse)
            assert bench.maker.begin_if_due()
            await bench.maker.make()
        assert not bench.maker.begin_if_due()
        monkeypatch.setattr(snapshots, "RETRY_S", 0)
        bench.maker._retry_at = 0.0
        assert bench.maker.begin_if_due()

    run(scenario)


def test_deleted_file_makes_a_snapshot_due_once_an_entry_is_applied() -> None:
    async def scenario(bench: Bench) -> None:
        assert not bench.maker.is_due
        bench.disk.is_gone = True
        assert bench.maker.is_due
        bench.replica.applied = LogIndex(0)
        assert not bench.maker.is_due

    run(scenario, 1, 0)


def during_each_write(bench: Bench, action: Callable[[], object]) -> None:
    write = bench.disk.write_snapshot

    def write_and_act(meta: SnapshotMeta, state: Iterable[bytes]) -> None:
        write(meta, state)
        action()

    bench.disk.write_snapshot = write_and_act


def test_entries_applied_during_a_snapshot_cause_another_if_it_is_due() -> None:
    async def scenario(bench: Bench) -> None:
        bench.replica.applied, bench.disk.is_gone = LogIndex(60), True
        during_each_write(bench, lambda: setattr(bench.replica, "applied", LogIndex(100)))
        await bench.maker.make()
        assert bench.replica.raft.log.snapshot.index == 100

    run(scenario)


def test_log_is_not_compacted_if_the_server_stops_during_the_snapshot() -> None:
    async def scenario(bench: Bench) -> None:
        during_each_write(bench, lambda: setattr(bench.replica, "is_active", False))
        await bench.maker.make()
        assert (bench.replica.raft.log.snapshot, bench.disk.log_bytes) == (FOUNDING, 2000)

    run(scenario)


def test_state_is_not_captured_before_it_is_readable() -> None:
    async def scenario(bench: Bench) -> None:
        bench.replica.wait_until_readable = AsyncMock(side_effect=NoLeaderError)
        assert bench.maker.begin_if_due()
        await bench.maker.make()
        assert bench.replica.raft.log.snapshot == FOUNDING
        assert bench.maker.begin_if_due()

    run(scenario)


def test_rewritten_log_file_has_the_hard_state_and_every_retained_entry() -> None:
    async def scenario(bench: Bench) -> None:
        bench.disk.rewrite = Mock(wraps=bench.disk.rewrite)
        bench.replica.applied = LogIndex(60)
        await bench.maker.make()
        hard_state, entries = bench.disk.rewrite.call_args.args
        assert (hard_state.term, [one.index for one in entries]) == (TERM, list(range(51, 101)))

    run(scenario)


@pytest.mark.parametrize("spare_bytes", [0, 1])
def test_only_the_last_chunk_is_marked_as_last(
    monkeypatch: pytest.MonkeyPatch, spare_bytes: int
) -> None:
    async def scenario(bench: Bench) -> None:
        size_bytes = len(b"".join(encode_snapshot(*bench.replica.freeze())))
        monkeypatch.setattr(snapshots, "CHUNK_BYTES", size_bytes - spare_bytes)
        transport = AsyncMock()
        await bench.maker.send(SendSnapshot(OTHER, TERM), transport)
        calls = transport.send_snapshot_part.call_args_list
        assert [call.kwargs["is_last"] for call in calls] == [False] * spare_bytes + [True]

    run(scenario)


@pytest.mark.parametrize(("new_id", "sent_index"), [("", 60), ("id", 101)])
def test_stored_snapshot_is_sent_unless_it_lacks_the_cluster_id(
    new_id: str, sent_index: int
) -> None:
    async def scenario(bench: Bench) -> None:
        bench.replica.applied = LogIndex(60)
        await bench.maker.make()
        last = LogEntry(101, TERM, EntryKind.CLUSTER_META, ClusterMeta(new_id).encode())
        bench.replica.raft.log.append([last])
        bench.replica.applied = last.index
        assert await bench.maker.send(SendSnapshot(OTHER, TERM), AsyncMock()) == (sent_index, True)

    run(scenario)


def test_send_fails_if_the_stored_snapshot_cannot_be_read() -> None:
    async def scenario(bench: Bench) -> None:
        await bench.maker.make()
        bench.disk.close()
        assert await bench.maker.send(SendSnapshot(OTHER, TERM), Parts()) == (0, False)

    run(scenario)
