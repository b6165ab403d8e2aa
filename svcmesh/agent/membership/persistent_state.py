"""Agent state that survives restarts: node ID, counters, known peers and selected Raft cluster.

State is written when it changes, and failed writes are retried. Services and checks are persisted
by `services/persistence.py`, and gossip keys by `cluster/common/keyring.py`.

These are the files of all components in `data_dir`. A test damages each of them.

| File | Contents |
| --- | --- |
| `node-id` | The node's UUID |
| `epoch`, `incarnation`, `index`, `boot` | Counters that never decrease, and the last boot ID |
| `lock` | The agent's process ID |
| `serf/` | Gossip keys, members, failure causes and events. WAN files begin with remote or wan- |
| `registrations.journal` | Run-time registrations, TTL updates and each instance's `CreateIndex` |
| `maintenance` | A copy of maintenance mode, in case that journal is damaged |
| `clean-stop` | That journal's checksum at a clean stop, or a mark that the agent is running |
| `external.journal` | External nodes, prepared queries and routing policies |
| `external.checksum` | That journal's checksum at the last clean stop |
| `*.set-aside` | The external records of an unrelated cluster |
| `changes` | The change history |
| `lookups` | This agent's lookup statistics |
| `raft/` | Servers: the Raft store |
| `server.pem` | Servers with `ca_key_file`: their certificate and its key |
| `client-ca.pem` | Servers with `auto_encrypt`: the CA certificate of client agents |
| `client-certificate.pem` | Clients with `auto_encrypt`: their last certificate and its key |
| `cluster-id` | Clients: the Raft cluster in use, for outage recovery |
| `servers-deny` | Exists while most servers deny by default |
| `acl-book` | Clients: the token replica, without secrets |
| `acl-tokens.json` | Agent tokens that were set at runtime |
| `acl-denied.json` | Requests that `acl.enforce` would deny |
| `acl-usage.json` | When this agent last saw each token |
| `mesh` | Clients: the mesh's intentions, configuration entries and CA roots |
| `mesh-leaves` | The services' mesh certificates and their keys |
| `mesh-drains`, `mesh-seen` | The sidecars' open connections, and their statistics |
| `sidecar-ports` | The ports assigned to sidecars |
| `consul-mesh` | Migration: the Consul cluster's mesh data |
| `counts`, `takeover/` | Migration: the cutover state, and this host's progress |
"""

import asyncio
import time
from collections.abc import Callable, Generator
from random import Random
from typing import Final
from uuid import UUID, uuid4

from gossip.serf.lamport import LamportTimes
from gossip.types import Incarnation
from svcmesh.catalog.view.index_range import first_index, reservation_at, unsaved_first_index
from svcmesh.cluster.common.cluster_selection import SelectedCluster
from svcmesh.cluster.common.peers import LAN_FILES, WAN_FILES, PoolState
from svcmesh.config import AgentConfig
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir, FileChanges
from svcmesh.lib.disk.durable import is_out_of_space
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.ticks import next_tick_at
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.services.last_states import boot_id

CLUSTER_ID_FILE: Final = "cluster-id"
"""The file with the ID of the Raft cluster that a client agent has selected."""

POLL_S: Final = 1.0
"""How often to check whether a counter has advanced. Membership changes are saved immediately."""

FULL_CHECK_S: Final = 30.0
"""How often to run a save even if no change was signaled."""

SAVE_PAUSE_S: Final = 0.1
"""Minimum pause between two writes of the peer list. Slow writes lengthen it."""
SAVE_SHARE: Final = 0.02
"""Maximum fraction of time to spend saving peers.

With thousands of members, a save takes tens of milliseconds and the membership changes constantly.
"""

INCARNATION_MAX: Final = 2**32 - 2**24
"""The highest initial incarnation, which leaves room above it for refuting suspicions."""


class OwnState:
    """This node's persistent identity, counters and peers, kept on disk from `start` to `close`.

    Invariant: values that must never be reused (epoch, incarnation, index) are reserved on disk
    before they are used. If the disk is full at startup, the wall clock and random numbers keep
    them unique until space is freed, so that service discovery still works.
    """

    def __init__(self, config: AgentConfig, committer: GroupCommitter) -> None:
        """Load the node's identity, and reserve an epoch, incarnation and indexes for this run.

        Raises:
            StorageError: The data directory cannot be read or written.
        """
        data_dir = committer.data_dir
        known_id = load_node_id(data_dir)
        self.node_id = config.node_id or known_id or str(uuid4())
        if self.node_id != known_id:
            data_dir.commit({"node-id": self.node_id.encode()})
        wall_ms = time.time_ns() // 1_000_000
        self.epoch = reserve_epoch(data_dir, wall_ms=wall_ms)
        self._boot_id = boot_id().encode()
        self.boot_epoch = load_boot_epoch(data_dir, self._boot_id, epoch=self.epoch)
        incarnation = Incarnation(reserve_incarnation(data_dir, wall_s=wall_ms // 1000))
        self.index_start = reserve_indexes(data_dir, Random())
        self._changed = asyncio.Event()
        """Set when the members or the epoch change, to trigger a save."""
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
        self.selected_cluster = SelectedCluster(
            data_dir.load(CLUSTER_ID_FILE, bytes.decode) or "",
            lambda cluster_id: committer.save({CLUSTER_ID_FILE: cluster_id.encode()}),
        )
        """A client agent's choice of Raft cluster, if the datacenter has more than one."""
        self.has_left = False
        """Whether the agent left gracefully. If so, the next run uses its join addresses."""
        self._committer, self._submitted = committer, FileChanges()
        self._planning = asyncio.Lock()
        """Keeps concurrent saves in order, so that older state never overwrites newer state."""
        self._reservation = reservation_at(self.index_start, first=self.index_start)
        self._saved_counters: object = None
        """The result of `_counters` at the last save."""

    def raise_epoch(self, epoch: int) -> None:
        """Adopt a later catalog epoch, which identifies this run of the agent, and save it.

        Call this when a peer has already seen the epoch that was reserved at startup.
        """
        self.epoch = epoch
        self._changed.set()

    def note_index(self, index: int) -> None:
        """Reserve more catalog indexes on disk if `index` is near the end of the reserved ones."""
        if index > self._reservation.renew_after:
            self._reservation = reservation_at(index, first=self.index_start)
            # Do not wait for `save`, which can pause for longer than the remaining indexes last.
            self._committer.save({"index": b"%d" % self._reservation.last})

    def start(self, index: Callable[[], int]) -> None:
        """Start saving changes in the background. `index` returns the current catalog index."""
        self._index = index
        self._tasks.spawn(self._run())

    async def close(self) -> None:
        """Stop the background task and save any remaining changes."""
        await self._tasks.cancel_all()
        await self.save()

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle | None = None
        full_check_at = loop.time() + FULL_CHECK_S

        def poll() -> None:
            # A timer callback is cheaper than waking the task, and usually nothing has changed.
            nonlocal timer
            timer = loop.call_at(next_tick_at(POLL_S, now=loop.time()), poll)
            self.note_index(self._index())
            if self._counters() != self._saved_counters or loop.time() >= full_check_at:
                self._changed.set()

        poll()
        try:
            while True:
                await self._changed.wait()
                self._changed.clear()
                full_check_at = loop.time() + FULL_CHECK_S
                started_at = loop.time()
                await self.save()
                pause_s = max(SAVE_PAUSE_S, (loop.time() - started_at) / SAVE_SHARE)
                # Cap the pause, in case the save was slow only because the disk hung.
                await asyncio.sleep(min(pause_s, FULL_CHECK_S))
        finally:
            if timer is not None:
                timer.cancel()

    def _counters(self) -> list[tuple[LamportTimes, Incarnation] | None]:
        """Return each pool's Lamport times and incarnation, which change without notification."""
        return [self.lan.counted(), self.wan.counted()]

    async def save(self) -> None:
        """Write the current state to disk. The committer retries if that fails."""
        async with self._planning:
            # Save even an empty plan, to detect that the data directory was deleted.
            saved = self._committer.save(await run_sliced(self._plan()))
        await asyncio.wait([saved])

    def _plan(self) -> Generator[None, None, FileChanges]:
        """Return the files that have changed since the last call, in time slices."""
        counted = self._saved_counters = self._counters()
        wanted = FileChanges()
        for pool in (self.lan, self.wan):
            wanted |= yield from pool.plan(has_left=self.has_left)
        wanted["epoch"] = b"%d" % self.epoch
        wanted["boot"] = b"%d %s" % (self.boot_epoch, self._boot_id)
        incarnations = [counters[1] for counters in counted if counters is not None]
        if incarnations:
            wanted["incarnation"] = b"%d" % max(incarnations)
        self.note_index(self._index())
        wanted["index"] = b"%d" % self._reservation.last
        plan = {name: one for name, one in wanted.items() if self._submitted.get(name) != one}
        self._submitted |= plan
        return plan


def load_node_id(data_dir: DataDir) -> str | None:
    """Return the persisted node ID in lowercase, or None if there is none.

    If the ID is missing although an agent has used `data_dir` before, add a warning to
    `data_dir.warnings`.
    """
    raw = data_dir.load("node-id", bytes)
    if raw is None and data_dir.load("epoch", bytes) is not None:
        # Not a loss for `doctor`: the file is also deleted on purpose, after cloning a host.
        data_dir.warnings.append(
            "node-id is missing although an agent has run here before; "
            "this node gets a new ID unless node_id is set"
        )
    return data_dir.load("node-id", lambda raw: str(UUID(raw.decode("ascii").strip())))


def reserve_epoch(data_dir: DataDir, *, wall_ms: int) -> int:
    """Choose, persist and return the catalog epoch that identifies this run of the agent.

    It is above the saved epoch, and at least `wall_ms`. If the disk is full, it is saved later.
    """
    epoch = max(wall_ms, _number(data_dir, "epoch") + 1)
    _reserve(data_dir, "epoch", epoch)
    return epoch


def load_boot_epoch(data_dir: DataDir, boot: bytes, *, epoch: int) -> int:
    """Return the first epoch since the host rebooted, or 0 if no run has noticed a reboot.

    `boot` is the kernel's boot ID, or empty if it has none. `epoch` is that of this run.
    """
    saved_epoch, _, saved_boot = (data_dir.load("boot", bytes) or b"").partition(b" ")
    if not (boot and saved_boot and saved_epoch.isdigit()):
        return 0
    return min(int(saved_epoch[:20]), epoch) if saved_boot == boot else epoch


def reserve_incarnation(data_dir: DataDir, *, wall_s: int) -> int:
    """Reserve and return this run's first gossip incarnation number.

    It is above the saved one and at least `wall_s`, but is capped at `INCARNATION_MAX`.
    """
    incarnation = min(max(wall_s, _number(data_dir, "incarnation") + 1, 1), INCARNATION_MAX)
    _reserve(data_dir, "incarnation", incarnation)
    return incarnation


def reserve_indexes(data_dir: DataDir, rng: Random) -> int:
    """Reserve this run's first catalog indexes on disk, and return the lowest of them."""
    first = first_index(_number(data_dir, "index"), rng)
    is_saved = _reserve(data_dir, "index", reservation_at(first, first=first).last)
    return first if is_saved else unsaved_first_index(first, rng)


def _reserve(data_dir: DataDir, name: str, number: int) -> bool:
    """Write a counter to disk. Return False if the disk is full; `OwnState.save` then retries."""
    try:
        data_dir.commit({name: b"%d" % number})
    except StorageError as error:
        if not is_out_of_space(error.__cause__):
            raise
        return False
    return True


def _number(data_dir: DataDir, name: str) -> int:
    return data_dir.load(name, int) or 0
