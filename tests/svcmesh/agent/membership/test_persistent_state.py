"""Persistence of the node's identity, counters and peers."""

import asyncio
import errno
from collections.abc import Mapping
from itertools import pairwise
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import cast

import pytest

from gossip import Gossip
from gossip.serf.lamport import LamportTimes
from gossip.serf.removals import Removals
from gossip.types import Address, Incarnation, LamportTime, MemberName, Peer
from svcmesh.agent.membership.persistent_state import (
    INCARNATION_MAX,
    OwnState,
    load_boot_epoch,
    load_node_id,
    reserve_epoch,
    reserve_incarnation,
    reserve_indexes,
)
from svcmesh.catalog.view.index_range import RESERVED_MIN, first_index, reservation_at
from svcmesh.cluster.common.peers import LAN_FILES, SavedPeers, unpack_clocks, unpack_peers
from svcmesh.config import load_config
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.time_slicing import TimeSlicer
from tests.support import virtual
from tests.support.patience import until

CONFIG = load_config({"dev": True}, [])


def times(number: int) -> LamportTimes:
    return LamportTimes(LamportTime(number), LamportTime(number), LamportTime(number))


def test_the_node_id_survives_a_restart(tmp_path: Path) -> None:
    data_dir = DataDir(tmp_path)
    assert load_node_id(data_dir) is None
    node_id = OwnState(CONFIG, GroupCommitter(data_dir)).node_id
    data_dir.close()
    assert load_node_id(DataDir(tmp_path)) == node_id


def test_epoch_increases_even_if_the_clock_goes_back() -> None:
    data_dir = DataDir(None)
    assert reserve_epoch(data_dir, wall_ms=1_000_000) == 1_000_000
    assert reserve_epoch(data_dir, wall_ms=500) == 1_000_001


def test_incarnation_increases_up_to_the_maximum() -> None:
    data_dir = DataDir(None)
    assert reserve_incarnation(data_dir, wall_s=1000) == 1000
    assert reserve_incarnation(data_dir, wall_s=10) == 1001
    assert reserve_incarnation(data_dir, wall_s=2**40) == INCARNATION_MAX


@pytest.mark.slow
def test_indexes_rise_and_fit_32_bits_after_100_000_starts():
    class Unlucky(Random):
        def randint(self, _, highest):
            return highest

    data_dir, rng = DataDir(None), Unlucky()
    firsts = [reserve_indexes(data_dir, rng) for _ in range(100_000)]
    assert all(later > first + RESERVED_MIN for first, later in pairwise(firsts))
    assert firsts[-1] + RESERVED_MIN < 2**31


@pytest.mark.parametrize("content", [None, b"", b"-7", b"junk", b"57546142112416"])
def test_index_that_is_lost_damaged_or_from_1_3_starts_small_and_then_rises(content):
    firsts, rng = set(), Random(1)
    for _ in range(200):
        data_dir = DataDir(None)
        data_dir.commit({"index": content})
        firsts.add(first := reserve_indexes(data_dir, rng))
        assert 0 < first < reserve_indexes(data_dir, rng) < 2**29
    assert len(firsts) == 200


@pytest.mark.parametrize("saved", [7, 2**31])
def test_agents_that_start_from_the_same_saved_index_get_different_higher_ones(saved):
    firsts = {first_index(saved, Random(seed)) for seed in range(10)}
    assert len(firsts) == 10
    assert min(firsts) > saved


@pytest.mark.parametrize(("used", "reserved"), [(0, 2**13), (50_000, 50_000), (10**8, 2**20)])
def test_reservation_grows_with_the_indexes_that_a_run_has_used(used, reserved):
    assert reservation_at(7 + used, first=7).last == 7 + used + reserved


class Member:
    """A fake `Gossip` with the attributes that persistence reads."""

    def __init__(self) -> None:
        self.clocks, self.incarnation = times(1), Incarnation(7)
        self.known: list[Peer] = []
        self.reconciler = SimpleNamespace(removals=Removals(), is_in_use=False)

    accusation_count = 0

    def peers(self) -> list[Peer]:
        return self.known

    def identities(self):
        return {peer.name: "" for peer in self.known}

    def failed(self) -> list[object]:
        return []

    def accused(self, _: int) -> list[str]:
        return []

    def recall_failed(self, failed: list[object]) -> None:
        """Do nothing: there are no failed members."""


class Disk(DataDir):
    """An in-memory data directory that can simulate a full disk."""

    def __init__(self) -> None:
        super().__init__(None)
        self.is_full = False
        self.failed_writes = 0
        self.index_reserved = 0

    def commit(self, plan: Mapping[str, bytes | None]) -> None:
        if self.is_full:
            self.failed_writes += 1
            raise StorageError("No space left on device")
        super().commit(plan)
        self.index_reserved = int(plan.get("index") or self.index_reserved)

    @property
    def clocks(self) -> LamportTimes | None:
        return self.load(LAN_FILES.clocks, unpack_clocks)


class Run:
    """A running `OwnState` on a fake disk. `index` stands in for the catalog index."""

    def __init__(self) -> None:
        self.disk, self.member, self.index = Disk(), Member(), 0
        self.state = OwnState(CONFIG, GroupCommitter(self.disk))
        self.state.lan.follow(cast(Gossip, self.member))
        self.index = self.state.index_start

    async def __aenter__(self) -> Run:
        self.state.start(lambda: self.index)
        await until(lambda: self.disk.clocks == times(1))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.state.close()


async def test_advanced_clocks_are_saved_without_notification() -> None:
    async with Run() as run:
        run.member.clocks = times(5)
        await until(lambda: run.disk.clocks == times(5))


async def test_changed_members_are_saved_on_notification() -> None:
    async with Run() as run:
        run.member.known = [Peer(MemberName("n2"), Address("10.0.0.2", 8301))]
        run.state.lan.note_change()
        await until(
            lambda: run.disk.load(LAN_FILES.peers, unpack_peers) == SavedPeers(run.member.known)
        )


@pytest.fixture
def one_step_per_slice(monkeypatch):
    monkeypatch.setattr(TimeSlicer, "should_pause", True)


@pytest.mark.usefixtures("one_step_per_slice")
async def test_event_loop_runs_between_the_steps_of_a_save():
    run, events = Run(), []

    def peers():
        asyncio.get_running_loop().call_soon(events.append, "other work")
        return []

    run.member.peers = peers
    run.member.identities = lambda: events.append("identities") or {}
    await run.state.save()
    assert events == ["other work", "identities"]


@pytest.mark.usefixtures("one_step_per_slice")
async def test_save_in_progress_does_not_undo_a_later_one(monkeypatch):
    run = Run()
    run.member.known = [Peer(MemberName("n2"), Address("10.0.0.2", 8301))]
    earlier = asyncio.create_task(run.state.save())
    await asyncio.sleep(0)
    # The later save finishes in one slice, and the peer has left since the earlier one read it.
    monkeypatch.setattr(TimeSlicer, "should_pause", False)
    run.member.known, run.state.has_left = [], True
    await run.state.save()
    await earlier
    assert run.disk.load(LAN_FILES.peers, unpack_peers) == SavedPeers([], has_left=True)


async def test_next_index_block_is_reserved_before_the_current_one_runs_out() -> None:
    async with Run() as run:
        run.index = reserved = run.disk.index_reserved
        await until(lambda: run.disk.index_reserved >= reserved + RESERVED_MIN)


async def test_burst_of_changes_reserves_indexes_without_waiting_for_a_save():
    run = Run()
    for step in range(1, 100):
        index = run.index + step * RESERVED_MIN // 3
        assert index <= run.disk.index_reserved
        run.state.note_index(index)
        await until(lambda index=index: run.disk.index_reserved >= index + RESERVED_MIN // 2)


async def test_failed_write_is_retried_when_the_disk_has_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("svcmesh.lib.disk.group_commit.RETRY_S", 0.01)
    async with Run() as run:
        run.disk.is_full = True
        run.member.clocks = times(5)
        await until(lambda: run.disk.failed_writes > 0)
        run.disk.is_full = False
        await until(lambda: run.disk.clocks == times(5))


@pytest.mark.parametrize(("number", "starts"), [(errno.ENOSPC, True), (errno.EIO, False)])
def test_existing_agent_starts_on_a_full_disk_but_not_after_an_io_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int, *, starts: bool
) -> None:
    data_dir = DataDir(tmp_path)
    first, saved = reserve_epoch(data_dir, wall_ms=1000), reserve_indexes(data_dir, Random(0))

    def refuse(path: Path, content: bytes, **options: bool) -> None:
        raise OSError(number, "no")

    monkeypatch.setattr("svcmesh.lib.disk.data_dir.replace_file", refuse)
    if starts:
        assert reserve_epoch(data_dir, wall_ms=1000) > first
        # The next run does not reuse indexes either.
        one, other = (reserve_indexes(data_dir, Random(seed)) for seed in (1, 2))
        assert min(one, other) > saved + RESERVED_MIN
        assert abs(one - other) > 10 * RESERVED_MIN
    else:
        with pytest.raises(StorageError):
            reserve_epoch(data_dir, wall_ms=1000)


@pytest.mark.parametrize(
    ("took_s", "times_min", "times_max"),
    [pytest.param(0.05, 10, 30, id="thousands-of-members"), pytest.param(20, 3, 3, id="hung-disk")],
)
def test_slow_saves_happen_less_often(
    monkeypatch: pytest.MonkeyPatch, took_s: float, times_min: int, times_max: int
) -> None:
    saved_at: list[float] = []

    async def main() -> None:
        own = OwnState(CONFIG, GroupCommitter(DataDir(None)))

        async def save() -> None:
            saved_at.append(asyncio.get_running_loop().time())
            await asyncio.sleep(took_s)

        monkeypatch.setattr(own, "save", save)
        own.start(lambda: 0)
        for _ in range(600):
            own.lan.note_change()
            await asyncio.sleep(0.1)
        await own.close()

    virtual.run(main())
    assert saved_at[0] == 0.0
    assert times_min <= len(saved_at) <= times_max


@pytest.mark.parametrize(
    ("saved", "boot", "expected"),
    [
        (None, b"a", 0),
        (b"0 a", b"a", 0),
        (b"0 a", b"b", 9),
        (b"5 b", b"b", 5),
        (b"50 b", b"b", 9),
        (b"5 b", b"", 0),
        (b"5 ", b"b", 0),
        (b"damaged b", b"b", 0),
    ],
)
def test_boot_epoch_changes_only_after_a_known_reboot(
    tmp_path: Path, saved: bytes | None, boot: bytes, expected: int
) -> None:
    if saved is not None:
        (tmp_path / "boot").write_bytes(saved)
    data_dir = DataDir(tmp_path)
    assert load_boot_epoch(data_dir, boot, epoch=9) == expected
    data_dir.close()
