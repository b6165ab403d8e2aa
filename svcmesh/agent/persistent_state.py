"""What an agent keeps of itself from run to run: who it is, how far it has counted, whom it knew.

It is written when it has changed, and again until the disk takes it. Services and checks are kept
by `services/persistence.py`, keys by `cluster/lan/keyring.py`.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping
from typing import Final
from uuid import UUID, uuid4

from gossip.serf.lamport import LamportTimes
from gossip.types import Incarnation
from svcmesh.cluster.lan.peers import LAN_FILES, WAN_FILES, PoolState
from svcmesh.config import AgentConfig
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir, Plan
from svcmesh.lib.disk.durable import is_for_want_of_room
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.ticks import next_tick_at

logger = logging.getLogger("agent")

LOOK_S: Final = 1.0
"""How often is looked whether something has been counted on; changed members are saved at once."""

WHOLE_LOOK_S: Final = 30.0
"""How often everything is compared with what is on disk, whether or not something has changed."""

SAVE_PAUSE_S: Final = 0.1
"""Between two writes of the peers, however fast they change; longer if it takes long."""
SAVE_SHARE: Final = 0.02
"""So much of the time is spent on them. Thousands take tens of milliseconds, and there is always
one that comes or goes."""

INCARNATION_MAX: Final = 2**32 - 2**24
"""A start never uses a higher incarnation, so that refuting always has room above it."""

INDEX_BLOCK: Final = 1 << 20
"""Catalog indexes reserved on disk at a time."""

REPEAT_LOG_S: Final = 60.0
"""A disk that goes on refusing is a line in the log once in this time."""


class StatePersister:
    """Writes what differs from what is on disk.

    Invariant: `_kept` has the content of every file whose last write succeeded.
    """

    def __init__(self, committer: GroupCommitter) -> None:
        self._committer = committer
        self._kept: dict[str, bytes | None] = {}
        self._complaints = RepeatSuppressor(REPEAT_LOG_S)

    async def keep(self, wanted: Mapping[str, bytes | None]) -> bool:
        """Make `wanted` durable; False when the disk refuses, and the next call tries again."""
        plan = {name: one for name, one in wanted.items() if self._kept.get(name) != one}
        try:
            # Also if it is empty: somebody may have deleted everything.
            await self._committer.commit(plan)
        except StorageError as error:
            if self._complaints.is_due(now=asyncio.get_running_loop().time()):
                logger.error("%s; the agent goes on and tries again", error)
            return False
        self._kept |= plan
        if self._complaints.take_back():
            logger.info("data_dir can be written again: nothing is lost")
        return True


class OwnState:
    """Takes up what earlier runs left, and keeps the disk up to date from `start` to `close`.

    Invariant: nothing that may not be used twice (epoch, incarnation, index) is given out before
    it is reserved on disk. At a start on a full disk the clock alone keeps them apart, until there
    is room: discovery does not wait for that.
    """

    def __init__(self, config: AgentConfig, committer: GroupCommitter) -> None:
        """Take up the identity of earlier runs and reserve what this run may use.

        Raises:
            StorageError: The data directory refuses.
        """
        data_dir = committer.data_dir
        known_id = load_node_id(data_dir)
        self.node_id = config.node_id or known_id or str(uuid4())
        if self.node_id != known_id:
            data_dir.commit({"node-id": self.node_id.encode()})
        wall_ms = time.time_ns() // 1_000_000
        self.epoch = reserve_epoch(data_dir, wall_ms=wall_ms)
        incarnation = Incarnation(reserve_incarnation(data_dir, wall_s=wall_ms // 1000))
        self.index_start = reserve_indexes(data_dir, wall_ms=wall_ms)
        self._changed = asyncio.Event()
        """Members or the epoch: that is saved soon."""
        self._tasks = BackgroundTasks()
        self._index: Callable[[], int] = lambda: self.index_start
        self.lan, self.wan = (
            PoolState(
                data_dir,
                files,
                incarnation=incarnation,
                rejoin_after_leave=config.rejoin_after_leave,
                note_change=self._changed.set,
            )
            for files in (LAN_FILES, WAN_FILES)
        )
        self.has_left = False
        """Whether this run ended by leaving; the next one then looks for nobody."""
        self._keeper = StatePersister(committer)
        self._index_reserved = self.index_start + INDEX_BLOCK
        self._kept: object = None
        """What `_counted` gave when all was last on disk; None when it is not."""

    def raise_epoch(self, epoch: int) -> None:
        """Take a later epoch than the one that was reserved: a peer has seen it."""
        self.epoch = epoch
        self._changed.set()

    def start(self, index: Callable[[], int]) -> None:
        """Keep the disk up to date. `index` is the catalog's."""
        self._index = index
        self._tasks.spawn(self._run())

    async def close(self) -> None:
        """Save what has changed last."""
        await self._tasks.end()
        await self.save()

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle | None = None
        whole_look_at = loop.time() + WHOLE_LOOK_S

        def look() -> None:
            # A callback rather than the task's sleep: most often there is nothing to do.
            nonlocal timer
            timer = loop.call_at(next_tick_at(LOOK_S, now=loop.time()), look)
            if self._counted() != self._kept or self._needs_index() or loop.time() >= whole_look_at:
                self._changed.set()

        look()
        try:
            while True:
                await self._changed.wait()
                self._changed.clear()
                whole_look_at = loop.time() + WHOLE_LOOK_S
                began_at = loop.time()
                await self.save()
                pause_s = max(SAVE_PAUSE_S, (loop.time() - began_at) / SAVE_SHARE)
                # What took long may have been a disk that hung.
                await asyncio.sleep(min(pause_s, WHOLE_LOOK_S))
        finally:
            if timer is not None:
                timer.cancel()

    def _counted(self) -> list[tuple[LamportTimes, Incarnation] | None]:
        """What moves on without `note_change`."""
        return [self.lan.counted(), self.wan.counted()]

    def _needs_index(self) -> bool:
        return self._index() > self._index_reserved - INDEX_BLOCK // 2

    async def save(self) -> None:
        """Bring what is on disk up to date; what it refuses is tried again the next time."""
        counted, self._kept = self._counted(), None
        wanted: Plan = {"epoch": b"%d" % self.epoch}
        for pool in (self.lan, self.wan):
            wanted |= pool.plan(has_left=self.has_left)
        incarnations = [one[1] for one in counted if one is not None]
        if incarnations:
            wanted["incarnation"] = b"%d" % max(incarnations)
        reserved = self._index_reserved
        if self._needs_index():
            reserved += INDEX_BLOCK
        wanted["index"] = b"%d" % reserved
        if await self._keeper.keep(wanted):
            self._index_reserved, self._kept = reserved, counted


def load_node_id(data_dir: DataDir) -> str | None:
    """The node id of earlier runs, in lower case."""
    raw = data_dir.load("node-id", bytes)
    if raw is None and data_dir.load("epoch", bytes) is not None:
        # Not a loss for `doctor`: the file is also deleted on purpose, after cloning a host.
        data_dir.warnings.append(
            "node-id is missing although an agent has run here before; "
            "this node gets a new ID unless node_id is set"
        )
    return data_dir.load("node-id", lambda raw: str(UUID(raw.decode("ascii").strip())))


def reserve_epoch(data_dir: DataDir, *, wall_ms: int) -> int:
    """The epoch of this run: above every earlier one, at least the wall clock."""
    epoch = max(wall_ms, _number(data_dir, "epoch") + 1)
    _reserve(data_dir, "epoch", epoch)
    return epoch


def reserve_incarnation(data_dir: DataDir, *, wall_s: int) -> int:
    """The first incarnation of this run: above every earlier one."""
    incarnation = min(max(wall_s, _number(data_dir, "incarnation") + 1, 1), INCARNATION_MAX)
    _reserve(data_dir, "incarnation", incarnation)
    return incarnation


def reserve_indexes(data_dir: DataDir, *, wall_ms: int) -> int:
    """Reserve a block of catalog indexes; the number returned is the first unused one.

    In memory, and where the disk is full, it starts at the wall clock in milliseconds, above what
    an earlier run gave out.
    """
    start = max(_number(data_dir, "index"), 1)
    is_kept = _reserve(data_dir, "index", start + INDEX_BLOCK) and data_dir.root
    return start if is_kept else max(start, wall_ms)


def _reserve(data_dir: DataDir, name: str, number: int) -> bool:
    """Whether it is on disk; what is not is written, and said, by `OwnState.save`."""
    try:
        data_dir.commit({name: b"%d" % number})
    except StorageError as error:
        if not is_for_want_of_room(error.__cause__):
            raise
        return False
    return True


def _number(data_dir: DataDir, name: str) -> int:
    return data_dir.load(name, int) or 0
