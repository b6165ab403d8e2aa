"""The Raft driver with real files and an in-memory network of three servers."""

import asyncio
import threading
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

import pytest

from svcmesh.errors import StorageError
from svcmesh.net.rpc import OutcomeUnknownError
from svcmesh.raft.cluster_meta import ClusterId
from svcmesh.raft.effects import Role
from svcmesh.raft.messages import AppendRequest, Message, ReadRequest
from svcmesh.raft.types import (
    HardState,
    LogEntry,
    LogIndex,
    Membership,
    SnapshotMeta,
)
from svcmesh.store.log import disk as log_disk
from svcmesh.store.log import snapshots, writer
from svcmesh.store.log.disk import MemoryDisk, RaftDisk
from svcmesh.store.server import applying, proposals, read_index
from svcmesh.store.server.consensus import NoLeaderError
from tests.support.patience import until
from tests.svcmesh.store.server.group import (
    IDS,
    QUICK,
    STEADY,
    Register,
    group,
    propose,
    put,
)


def test_all_servers_apply_the_same_commands(tmp_path: Path) -> None:
    async def main() -> None:
        async with group(tmp_path) as servers:
            first = await servers.grow()
            results = await asyncio.gather(*(propose(first, put("k", n)) for n in range(100)))
            assert results == [None, *range(99)]
            await until(lambda: all(m.values == {"k": 99} for m in servers.machines.values()))

    asyncio.run(main())


def test_state_survives_restart_of_all_servers(tmp_path: Path) -> None:
    async def main() -> None:
        async with group(tmp_path, QUICK) as servers:
            first = await servers.grow()
            await propose(first, put("k", 1))
            for server in IDS:
                await servers.stop(server)
            for server in IDS:
                assert servers.start(server).has_state
            leader = await servers.leader()
            await leader.barrier()
            assert servers.machines[leader.id].values == {"k": 1}

    asyncio.run(main())


def test_restarted_server_catches_up_only_with_a_leader_and_stays_so(tmp_path: Path) -> None:
    async def main() -> None:
        async with group(tmp_path, QUICK) as servers:
            await propose(await servers.grow(), put("k", 1))
            for server in IDS:
                await servers.stop(server)
            restarted = servers.start(IDS[0])
            await until(lambda: restarted.raft.role is Role.PRE_CANDIDATE)
            assert not restarted.has_caught_up
            other = servers.start(IDS[1])
            await until(lambda: restarted.has_caught_up and other.has_caught_up)
            assert servers.machines[IDS[0]].values == servers.machines[IDS[1]].values == {"k": 1}
            await servers.stop(IDS[1])
            await until(lambda: restarted.leader is None)
            assert restarted.has_caught_up

    asyncio.run(main())


def test_later_read_shows_that_a_server_has_caught_up_if_its_first_is_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with group(tmp_path, STEADY) as servers:
            await propose(await servers.grow(), put("k", 1))
            await servers.stop(IDS[1])
            lost = []

            def loses_every_read(message: Message) -> bool:
                if isinstance(message, ReadRequest):
                    lost.append(message)
                return isinstance(message, ReadRequest)

            servers.network.loses = loses_every_read
            restarted = servers.start(IDS[1])
            await until(lambda: bool(lost))
            with pytest.raises(NoLeaderError):
                await restarted.barrier()
            assert not restarted.has_caught_up

            # Only new requests arrive from now on, and resent ones are lost again.
            servers.network.loses = lambda message: message in lost
            monkeypatch.setattr(read_index, "FOLLOWER_TIMEOUT_S", 30)  # The machine may be busy.
            await restarted.barrier()
            assert restarted.has_caught_up
            assert servers.machines[IDS[1]].values == {"k": 1}

    asyncio.run(main())


@pytest.mark.parametrize("event", ["reset", "leader change"])
def test_outdated_read_does_not_show_that_a_server_has_caught_up(tmp_path: Path, event) -> None:
    async def main() -> None:
        async with group(tmp_path, STEADY) as servers:
            leader = await servers.grow()
            await servers.stop(IDS[1])
            await propose(leader, put("k", 1))

            # The read gets its reply, and then waits for the entry that the server has missed.
            servers.network.loses = lambda message: isinstance(message, AppendRequest)
            restarted = servers.start(IDS[1])
            await until(lambda: bool(restarted._applier._waiting))

            servers.network.loses = lambda message: isinstance(message, AppendRequest | ReadRequest)
            if event == "reset":
                await restarted.start_over()
                # The read can also finish in the same event loop iteration as the reset.
                ((_, read),) = restarted._applier._waiting
                read.set_result(None)
            else:
                assert leader.transfer(IDS[2])
                await until(lambda: restarted.leader == IDS[2])
                leader = servers.network.servers[IDS[2]]

            servers.network.loses = lambda message: isinstance(message, ReadRequest)
            await propose(leader, put("k", 2))
            await until(lambda: servers.machines[IDS[1]].values == {"k": 2})
            await propose(leader, put("k", 3))
            assert not restarted.has_caught_up

    asyncio.run(main())


def test_recovered_single_server_cluster_survives_restart(tmp_path: Path) -> None:
    async def main() -> None:
        async with group(tmp_path, QUICK) as servers:
            first = await servers.grow()
            await propose(first, put("k", 1))
            for server in IDS[1:]:
                await servers.stop(server)
            await until(lambda: not first.is_leader)
            await first.recover(ClusterId("heir"), put("first", 7))
            assert await propose(await servers.leader(), put("first", 8)) == 7
            assert await propose(await servers.leader(), put("k", 2)) == 1
            await servers.stop(first.id)
            again = servers.start(first.id)
            assert await propose(await servers.leader(), put("k", 3)) == 2
            assert again.raft.cluster_meta.cluster_id == "heir"
            assert again.raft.members == Membership((first.id,))

    asyncio.run(main())


def test_start_over_clears_state_and_keeps_old_log(tmp_path: Path) -> None:
    async def main() -> None:
        async with group(tmp_path, QUICK) as servers:
            first = await servers.grow()
            await propose(first, put("k", 1))
            other = servers.network.servers[IDS[1]]
            await until(lambda: servers.machines[other.id].values == {"k": 1})
            for server in (IDS[0], IDS[2]):
                await servers.stop(server)
            await other.start_over()
            assert not other.has_state
            assert not other.has_caught_up
            assert servers.machines[other.id].values == {}
            await servers.stop(other.id)
            assert not servers.start(other.id).has_state
            (aside,) = (tmp_path / other.id).glob("replaced-*")
            assert (aside / "log").stat().st_size > 100

    asyncio.run(main())


@pytest.mark.parametrize("deleted", ["log", "snapshot", "*"])
def test_files_deleted_at_runtime_are_rewritten(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, deleted: str
) -> None:
    monkeypatch.setattr(log_disk, "FILE_CHECK_INTERVAL_S", 0.0)

    async def main() -> None:
        async with group(tmp_path, QUICK) as servers:
            first = servers.start(IDS[0])
            await first.bootstrap()
            await propose(await servers.leader(), put("before", 1))
            directory = tmp_path / first.id
            for file in directory.glob(deleted):
                file.unlink()
            if deleted == "*":
                directory.rmdir()
            await propose(first, put("after", 2))
            await until(lambda: first.raft.log.snapshot.index == first.applied)
            await until((directory / "log").exists)
            await servers.stop(first.id)
            servers.start(first.id)
            await (await servers.leader()).barrier()
            assert servers.machines[first.id].values == {"before": 1, "after": 2}

    asyncio.run(main())


def test_new_leader_is_elected_after_leader_stops(tmp_path: Path) -> None:
    async def main() -> None:
        async with group(tmp_path, QUICK) as servers:
            first = await servers.grow()
            await propose(first, put("k", 1))
            await servers.stop(first.id)
            leader = await servers.leader()
            assert await propose(leader, put("k", 2)) == 1

    asyncio.run(main())


def test_partitioned_leader_fails_writes_and_reads(tmp_path: Path) -> None:
    async def main() -> None:
        async with group(tmp_path, QUICK) as servers:
            first = await servers.grow()
            servers.network.cut = {first.id}
            waiting = asyncio.create_task(propose(first, put("k", 1)))
            reading = asyncio.create_task(first.barrier())
            with pytest.raises(OutcomeUnknownError):
                await waiting
            with pytest.raises(NoLeaderError):
                await reading
            with pytest.raises(NoLeaderError):
                await propose(first, put("k", 1))
            # Last contact counts from when it stepped down, not from when it last had a leader.
            followed_s = asyncio.get_running_loop().time() - first.raft.leader_contact_at
            assert first.last_contact_ms < 1000 * followed_s

    asyncio.run(main())


class Settling:
    """A `Readiness` whose pending work finishes when the test sets `done`."""

    def __init__(self) -> None:
        self.is_settled = False
        self.asked = asyncio.Event()
        self.done = asyncio.Event()

    async def settle(self) -> None:
        self.asked.set()
        await self.done.wait()
        self.is_settled = True


@pytest.mark.parametrize("by_lease", [False, True])
def test_follower_read_sees_acknowledged_writes(tmp_path: Path, by_lease: bool) -> None:
    async def main() -> None:
        async with group(tmp_path) as servers:
            first = await servers.grow()
            follower = servers.network.servers[IDS[1]]
            await until(lambda: follower.leader == first.id)
            for value in range(20):
                await propose(first, put("k", value))
                await follower.barrier(by_lease=by_lease)
                assert servers.machines[IDS[1]].values["k"] == value

    asyncio.run(main())


def test_follower_read_waits_for_leader_readiness(tmp_path: Path) -> None:
    async def main() -> None:
        async with group(tmp_path) as servers:
            first = await servers.grow()
            follower = servers.network.servers[IDS[1]]
            await until(lambda: follower.leader == first.id)
            settling = Settling()
            first.require(settling)
            reading = asyncio.create_task(follower.barrier(by_lease=True))
            await settling.asked.wait()
            await propose(first, put("k", 1))
            assert not reading.done()
            settling.done.set()
            await reading
            assert servers.machines[IDS[1]].values["k"] == 1

    asyncio.run(main())


def test_proposal_times_out_without_quorum(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proposals, "PROPOSAL_TIMEOUT_S", 0.05)

    async def main() -> None:
        async with group(tmp_path) as servers:
            first = await servers.grow()
            servers.network.cut = set(IDS[1:])
            with pytest.raises(OutcomeUnknownError, match="waiting for a quorum"):
                await propose(first, put("k", 1))

    asyncio.run(main())


@pytest.mark.parametrize("in_memory", [False, True])
def test_lagging_server_catches_up_from_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, in_memory: bool
) -> None:
    monkeypatch.setattr(snapshots, "SNAPSHOT_ENTRIES", 50)
    monkeypatch.setattr(snapshots, "SNAPSHOT_LOG_BYTES", 100)
    monkeypatch.setattr(snapshots, "TRAILING_ENTRIES", 10)

    async def main() -> None:
        async with group(None if in_memory else tmp_path) as servers:
            first = await servers.grow()
            await servers.stop(IDS[2])
            for n in range(200):
                await propose(first, put(f"k{n}", n))
            await until(lambda: first.raft.log.first_index > 100)
            servers.start(IDS[2])
            await until(lambda: len(servers.machines[IDS[2]].values) == 200)
            # Empty if the snapshot covers all entries.
            applied = servers.machines[IDS[2]].applied
            assert not applied or applied == [*range(applied[0], first.applied + 1)]

    asyncio.run(main())


def test_compacted_log_is_loaded_after_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "SNAPSHOT_ENTRIES", 50)
    monkeypatch.setattr(snapshots, "SNAPSHOT_LOG_BYTES", 100)
    monkeypatch.setattr(snapshots, "TRAILING_ENTRIES", 10)

    async def main() -> None:
        async with group(tmp_path, QUICK) as servers:
            first = servers.start(IDS[0])
            await first.bootstrap()
            await servers.leader()
            for n in range(200):
                await propose(first, put("k", n))
            await until(lambda: first.raft.log.snapshot.index > 100)
            await servers.stop(IDS[0])
            again = servers.start(IDS[0])
            assert again.applied > LogIndex(100)
            await servers.leader()
            await again.barrier()
            assert servers.machines[IDS[0]].values == {"k": 199}

    asyncio.run(main())


def test_entries_applied_during_snapshot_trigger_another_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshots, "SNAPSHOT_ENTRIES", 50)
    monkeypatch.setattr(snapshots, "SNAPSHOT_LOG_BYTES", 100)
    may_write = threading.Event()
    write_snapshot = MemoryDisk.write_snapshot

    def write_late(disk: MemoryDisk, meta: SnapshotMeta, state: Iterable[bytes]) -> None:
        if meta.index > 1:
            assert may_write.wait(60)
        write_snapshot(disk, meta, state)

    monkeypatch.setattr(MemoryDisk, "write_snapshot", write_late)

    async def main() -> None:
        async with group(None) as servers:
            first = servers.start(IDS[0])
            await first.bootstrap()
            await servers.leader()
            for n in range(200):
                await propose(first, put("k", n))
            # A snapshot is in progress, and no more entries will be proposed.
            assert first.raft.log.snapshot.index <= 1
            may_write.set()
            await until(lambda: first.applied - first.raft.log.snapshot.index < 50)

    asyncio.run(main())


def test_lease_requires_applying_entries_of_earlier_terms(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applying, "APPLY_ENTRIES", 1)
    monkeypatch.setattr(applying, "APPLY_S_MAX", -1.0)

    async def main() -> None:
        async with group(tmp_path, QUICK) as servers:
            first = servers.start(IDS[0])
            await first.bootstrap()
            await servers.leader()
            await asyncio.gather(*(propose(first, put(f"k{n}", n)) for n in range(100)))
            await servers.stop(IDS[0])
            again = servers.start(IDS[0])
            async with asyncio.timeout(60):
                while not again.has_lease:  # noqa: ASYNC110  # check on every loop iteration
                    await asyncio.sleep(0)
            assert len(servers.machines[IDS[0]].values) == 100

    asyncio.run(main())


def test_applier_yields_to_event_loop_between_slow_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applying, "APPLY_S_MAX", -1.0)

    async def main() -> None:
        async with group(tmp_path) as servers:
            first = servers.start(IDS[0])
            await first.bootstrap()
            await servers.leader()
            seen = [first.applied]
            writes = asyncio.gather(*(propose(first, put(f"k{n}", n)) for n in range(50)))
            while not writes.done():
                seen.append(first.applied)
                await asyncio.sleep(0)
            steps = [after - before for before, after in pairwise(seen)]
            assert (sum(steps), max(steps)) == (50, 1)

    asyncio.run(main())


def test_reader_waits_for_or_finishes_partially_applied_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applying, "APPLY_S_MAX", -1.0)

    async def main() -> None:
        async with group(tmp_path) as servers:
            first = servers.start(IDS[0])
            await first.bootstrap()
            await servers.leader()
            writes = asyncio.gather(*(propose(first, put("k", n)) for n in range(20)))
            for is_patient in (True, False):
                while first.is_readable:  # noqa: ASYNC110  # check on every loop iteration
                    await asyncio.sleep(0)
                before = first.applied
                if is_patient:
                    await first.wait_until_readable()
                else:
                    meta, _ = first.freeze()
                    assert meta.index == servers.machines[IDS[0]].applied[-1] == first.applied
                assert first.is_readable
                assert first.applied == before + 1
            await writes

    asyncio.run(main())


def test_command_that_raises_midway_is_not_marked_applied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(applying, "APPLY_S_MAX", -1.0)

    def fail(_: int, __: bytes) -> Generator[None, None, object]:
        yield
        raise KeyError("simulated bug")

    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: seen.append(context))
        async with group(None) as servers:
            first = servers.start(IDS[0])
            await first.bootstrap()
            await servers.leader()
            monkeypatch.setattr(servers.machines[IDS[0]], "begin", fail)
            before = first.applied
            for count in (1, 2):
                first.begin(put("k", 1), results.append)
                await until(lambda count=count: len(seen) == count)
            assert (first.applied, results) == (before, [])

    seen: list[dict[str, object]] = []
    results: list[object] = []
    asyncio.run(main())


def test_snapshot_waits_for_partially_applied_entry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(applying, "APPLY_S_MAX", -1.0)
    monkeypatch.setattr(snapshots, "SNAPSHOT_ENTRIES", 1)
    monkeypatch.setattr(snapshots, "SNAPSHOT_LOG_BYTES", 0)
    frozen: list[bool] = []
    monkeypatch.setattr(applying.Applier, "finish", lambda self: frozen.append(self.is_readable))

    async def main() -> None:
        async with group(None) as servers:
            first = servers.start(IDS[0])
            await first.bootstrap()
            await servers.leader()
            while len(frozen) < 10:
                await asyncio.gather(*(propose(first, put("k", n)) for n in range(50)))

    asyncio.run(main())
    assert all(frozen)


def test_snapshot_waits_for_restore_to_finish(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots, "SNAPSHOT_ENTRIES", 1)
    monkeypatch.setattr(snapshots, "SNAPSHOT_LOG_BYTES", 0)
    frozen: list[int] = []
    freeze = Register.freeze

    def counted(register: Register) -> Iterator[bytes]:
        frozen.append(len(register.applied))
        return freeze(register)

    async def scenario() -> None:
        async with group(None) as servers:
            first = servers.start(IDS[0])
            await first.bootstrap()
            await servers.leader()
            await until(lambda: first.applied == first.raft.log.snapshot.index)
            monkeypatch.setattr(Register, "freeze", counted)
            with first.restoring():
                for n in range(10):
                    await propose(first, put("k", n))
                assert not frozen
            await until(lambda: frozen == [10])

    asyncio.run(scenario())


def test_large_entries_trigger_snapshot_and_limit_trailing_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "LOG_BYTES_MAX", 100_000)
    monkeypatch.setattr(snapshots, "TRAILING_BYTES", 25_000)
    monkeypatch.setattr(log_disk, "PREALLOCATE_BYTES", 4_000)

    async def main() -> None:
        async with group(tmp_path) as servers:
            first = servers.start(IDS[0])
            await first.bootstrap()
            await servers.leader()
            for n in range(30):
                await propose(first, put("k" * 10_000, n))
            await until(lambda: first.raft.log.snapshot.index > 8)
            await until(lambda: (tmp_path / IDS[0] / "log").stat().st_size < 150_000)
            log = first.raft.log
            assert log.snapshot.index - log.first_index + 1 == 2

    asyncio.run(main())


@pytest.mark.parametrize("others", [0, 2])
def test_server_with_full_disk_resumes_when_space_is_freed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, others: int
) -> None:
    monkeypatch.setattr(writer, "RETRY_S", 0.01)
    append, is_full = RaftDisk.append, True

    def append_if_room(disk: RaftDisk, hard_state: HardState, entries: Sequence[LogEntry]) -> None:
        if is_full and disk is first_disk:
            raise StorageError("cannot write: No space left on device")
        append(disk, hard_state, entries)

    async def main() -> None:
        nonlocal first_disk, is_full
        async with group(tmp_path, QUICK) as servers:
            if others:
                first = await servers.grow()
            else:
                first = servers.start(IDS[0])
                await first.bootstrap()
                await servers.leader()
            assert await propose(first, put("before", 1)) is None
            first_disk = first._disk
            monkeypatch.setattr(RaftDisk, "append", append_if_room)
            if others:
                # The other servers can commit the entry that the leader failed to write.
                with suppress(OutcomeUnknownError):
                    await propose(first, put("k", 1))
                await until(lambda: not first.is_active)
                second = await servers.leader()
                assert second is not first
                await propose(second, put("k", 2))
            else:
                with pytest.raises(OutcomeUnknownError):
                    await propose(first, put("k", 1))
            # A suspended server reports no leader, not even itself.
            assert (first.is_leader, first.leader) == (False, None)
            with pytest.raises(NoLeaderError):
                await propose(first, put("k", 3))
            with pytest.raises(NoLeaderError):
                await first.barrier()
            with pytest.raises(NoLeaderError):
                first.transfer(IDS[1])
            with pytest.raises(NoLeaderError):
                first.change_members(Membership((IDS[0],)))
            is_full = False
            await until(lambda: first.leader is not None)
            leader = await servers.leader()
            # The write was never reported as failed, and it took effect.
            assert await propose(leader, put("k", 4)) == (2 if others else 1)
            await until(lambda: servers.machines[IDS[0]].values == {"before": 1, "k": 4})

    first_disk: RaftDisk | MemoryDisk | None = None
    asyncio.run(main())
    needed = "need 2 of the 2 other voters" if others else "are unavailable"
    assert f"until its disk is writable; keys, sessions and locks {needed}" in caplog.text
    assert "resumes its role in the Raft cluster" in caplog.text
