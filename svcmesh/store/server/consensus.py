"""The asyncio shell around Raft: timer, disk, messages, and the state machine behind it.

It takes no protocol decision. Who waits for a proposal is `proposals.py`'s, the state machine is
`applying.py`'s, the disk is `log/writer.py`'s. Snapshots are made by `log/snapshots.py`; those of
the leader's come by `log/receiving.py`. Who is reached where is the transport's business.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from random import Random
from typing import Any, Final, Protocol

from svcmesh.errors import DecodeError, StorageError
from svcmesh.lib.loop.callbacks import Done, awaited, settle
from svcmesh.lib.loop.gc_tuning import paused
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.raft.cluster_meta import NAMELESS, ClusterHeader, ClusterMeta, GroupId
from svcmesh.raft.config import RaftConfig
from svcmesh.raft.effects import (
    Committed,
    Effect,
    MembersChanged,
    ReadFailed,
    ReadReady,
    Role,
    RoleChanged,
    Save,
    Send,
    SendSnapshot,
    SnapshotInstalled,
    StrangerHeard,
)
from svcmesh.raft.machine import Busy, NotLeader, Raft
from svcmesh.raft.messages import Message, ReadRequest
from svcmesh.raft.types import (
    HardState,
    LogEntry,
    LogIndex,
    Membership,
    ReadId,
    SaveToken,
    ServerId,
    SnapshotMeta,
    Term,
)
from svcmesh.store.log.disk import MemoryDisk, RaftDisk
from svcmesh.store.log.on_loop import OnLoop
from svcmesh.store.log.receiving import SnapshotReceiver
from svcmesh.store.log.snapshots import SnapshotMaker, SnapshotParts
from svcmesh.store.log.writer import RaftWriter
from svcmesh.store.results import NoLeaderError
from svcmesh.store.server.applying import Applier, StateMachine
from svcmesh.store.server.bootstrap import founding_log, successor
from svcmesh.store.server.cluster_log import ClusterLogger
from svcmesh.store.server.metrics import RaftMetrics, Sample
from svcmesh.store.server.proposals import Proposals
from svcmesh.store.server.read_index import ReadRounds
from svcmesh.store.state.cluster_version import LATEST

logger = logging.getLogger("raft")

SNAPSHOT_CHUNK_TIMEOUT_S: Final = 10.0


NOTHING: Final = SnapshotMeta(LogIndex(0), Term(0), Membership(()))
"""Where the log of a server begins that has no group yet."""


class Transport(SnapshotParts, Protocol):
    """How servers are reached."""

    def send(self, to: ServerId, message: Message, heading: ClusterHeader | None) -> None:
        """Send, or lose, a message with its heading."""


class Readiness(Protocol):
    """What has to be done before the leader's state may be read, besides applying the log."""

    @property
    def is_settled(self) -> bool:
        """Whether there is nothing to do."""

    async def settle(self) -> None:
        """Do it."""


class _AlwaysReady:
    is_settled = True

    async def settle(self) -> None:
        return


class Consensus:
    """One server's Raft, running.

    Every method belongs to the loop. `name_of` gives the name of a server for the log. `on_role` is
    told of changes of role, term and leader. While the disk refuses this server takes no part, as
    if it were suspended; what was to be written is, before it goes on.
    """

    def __init__(
        self,
        own_id: ServerId,
        machine: StateMachine,
        disk: RaftDisk | MemoryDisk,
        transport: Transport,
        *,
        config: RaftConfig | None = None,
        name_of: Callable[[ServerId], str] = str,
        on_role: Callable[[RoleChanged], None] = lambda _: None,
        sample: Sample = lambda _name, _ms: None,
    ) -> None:
        """Load what is on disk; blocking.

        Raises:
            StorageError: The log or snapshot is damaged, or the disk refuses.
        """
        self.id = own_id
        self._machine, self._disk, self._transport = machine, disk, transport
        self._on_role = on_role
        self._has_led, self._led_until = False, -inf
        self.measures = RaftMetrics(sample)
        self._loop = asyncio.get_running_loop()
        loaded = disk.load()
        for warning in loaded.warnings:
            logger.warning("%s", warning)
        self._empty_state = tuple(machine.freeze())
        snapshot = loaded.snapshot or NOTHING
        if loaded.snapshot is not None:
            with disk.open_snapshot() as kept:
                try:
                    with paused():
                        machine.restore(machine.load(kept.state()))
                except DecodeError as error:
                    raise disk.corrupt_snapshot(error) from error
        self.raft = Raft(
            config or RaftConfig(),
            own_id,
            hard_state=loaded.hard_state,
            snapshot=snapshot,
            entries=loaded.entries,
            now=self._loop.time(),
            rng=Random(),
        )
        self._proposals = Proposals(lambda: self.leader, sample)
        self._applier = Applier(
            machine,
            self,
            applied=snapshot.index,
            on_applied=self._proposals.note_applied,
            on_slice=self._make_snapshot_if_due,
        )
        self._log = ClusterLogger(own_id, self.raft.members, name_of)
        self._timer: asyncio.TimerHandle | None = None
        self._writer = RaftWriter(
            disk,
            on_saved=self._handle_saved,
            on_refused=self._handle_refused,
            on_accepted=self._handle_accepted,
        )
        self.on_loop = OnLoop()
        """For other threads."""
        self._snapshots = SnapshotMaker(self, disk, self._writer, self.on_loop)
        self._restorations = 0
        self._receiver = SnapshotReceiver(disk, self._writer, machine.load)
        self._are_many = False
        """Whether the last proposal had company."""
        self._readiness: Readiness = _AlwaysReady()
        self._rounds = {
            by_lease: ReadRounds(
                partial(self._begin_read, by_lease=by_lease), lambda: self.is_leader
            )
            for by_lease in (False, True)
        }
        self._reads: dict[ReadId, asyncio.Future[None]] = {}
        self.has_caught_up = False
        """Whether the state has included every committed entry at some time since the start.

        Until then it may lack data that was acknowledged long ago, because the commit index is not
        stored: only a leader can say how much of the log to apply. Losing the leader afterwards
        does not clear the flag.
        """
        self._catch_up_read: asyncio.Future[None] | None = None
        self._received: Any = None
        """What the machine has loaded from a snapshot of the leader's."""
        self._tasks = BackgroundTasks()
        self._has_ended = False
        self._refused_at: float | None = None
        """When the disk refused; None: it takes what it is given."""
        self._is_beginning_anew = False
        """Nothing that comes counts: the log is being replaced."""
        self._arm()

    def require(self, readiness: Readiness) -> None:
        """From now on followers' reads wait for that, as our own do."""
        self._readiness = readiness

    # -- life -----------------------------------------------------------------------------------

    async def found(self, charter: ClusterMeta = NAMELESS) -> None:
        """Begin a new group of one, ourselves. Only for a server that has no state.

        Raises:
            NoLeaderError: We take no part.
            StorageError: The disk refused; nothing has changed.
        """
        self._require_part()
        assert not self.has_state
        hard_state, meta, entries = founding_log(self.id, charter)
        self._is_beginning_anew = True
        try:
            await self._writer.run(lambda: self._disk.write_snapshot(meta, self._machine.freeze()))
            logger.info("founding a group of servers: group=%s", charter.group or "(no name yet)")
            self._begin_anew(hard_state, meta, entries)
        finally:
            self._is_beginning_anew = False

    async def succeed(self, group: GroupId) -> None:
        """Go on alone with all that is here, as a group that succeeds ours.

        For an operator whose other servers are lost for good: what they alone had is lost too.

        Raises:
            StorageError: The disk refused; nothing has changed.
        """
        self._is_beginning_anew = True
        try:
            self._applier.finish()
            hard_state, meta, entries = successor(self.raft, self.applied, group, level=LATEST)
            state = self.on_loop.parts(self._machine.freeze())
            await self._writer.run(lambda: self._disk.write_snapshot(meta, state))
            logger.warning(
                "this server goes on alone, with what it has: group=%s succeeds=%s last_index=%d",
                group, ",".join(meta.charter.former) or "(no name)", self.raft.log.last_index,
            )  # fmt: skip
            self._begin_anew(hard_state, meta, entries)
        finally:
            self._is_beginning_anew = False

    async def start_over(self) -> None:
        """Set aside what is here, and be a server that has no group yet.

        Raises:
            StorageError: The disk refused; nothing has changed.
        """
        self._is_beginning_anew = True
        try:
            where = f"replaced-{self.raft.charter.group or 'unnamed'}-{self.raft.log.last_index}"
            await self._writer.run(lambda: self._disk.set_aside(where))
            logger.warning("this server starts over; what it had is in raft/%s", where)
            self.has_caught_up, self._catch_up_read = False, None
            self._machine.restore(self._machine.load(self._empty_state))
            self._applier.restored(LogIndex(0))
            self._begin_anew(HardState(), NOTHING, ())
        finally:
            self._is_beginning_anew = False

    def _begin_anew(
        self, hard_state: HardState, snapshot: SnapshotMeta, entries: Sequence[LogEntry]
    ) -> None:
        """Take another log for ours. `snapshot` is on disk, and nobody else is a member."""
        self._writer.rewrite(hard_state, entries)
        self.raft = Raft(
            self.raft.config,
            self.id,
            hard_state=hard_state,
            snapshot=snapshot,
            entries=entries,
            now=self._loop.time() - 1000.0,
            rng=Random(),
        )
        self._log.note_members(snapshot.members)
        # Nobody else can be elected: there is nothing to wait for.
        self._act(self.raft.handle_timer(now=self._loop.time()))

    async def close(self) -> None:
        """Stop; nothing is sent or written from now on."""
        self.stop()
        await self._tasks.end()
        self._receiver.close()
        if await self._writer.close():
            self._disk.close()

    # -- what is known --------------------------------------------------------------------------

    @property
    def applied(self) -> LogIndex:
        """The last entry in the state machine."""
        return self._applier.applied

    @property
    def is_whole(self) -> bool:
        """Whether the state may be read: nothing is half applied."""
        return self._applier.is_whole

    async def whole(self) -> None:
        """Return when the state may be read, until the caller waits for anything else.

        Raises:
            NoLeaderError: This server has stopped.
        """
        while not self.is_whole:
            if self._has_ended:
                raise NoLeaderError
            reader: asyncio.Future[None] = self._loop.create_future()
            self._applier.wait_until_whole(reader)
            await reader

    @property
    def has_state(self) -> bool:
        """Whether this server belongs to a group, or did before its disk was put here."""
        return not self.raft.log.is_blank

    @property
    def takes_part(self) -> bool:
        """Whether we are a member of the group that can do its work: running, with a disk."""
        return not self._has_ended and self._refused_at is None

    @property
    def is_leader(self) -> bool:
        """Whether we take ourselves for the leader; never while we take no part."""
        # Asked several times for every write: `takes_part`, without the call.
        return self.raft.role is Role.LEADER and not self._has_ended and self._refused_at is None

    @property
    def leader(self) -> ServerId | None:
        """Whom we take for the leader; nobody while we take no part, as we hear of no other."""
        return self.raft.leader if self.takes_part else None

    @property
    def last_contact_ms(self) -> int:
        """Since we last heard our leader, or were it ourselves."""
        heard_at = max(self.raft.leader_heard_at, self._led_until)
        return max(0, int(1000 * (self._loop.time() - heard_at)))

    @property
    def log_bytes(self) -> int:
        """How large the log is on disk."""
        return self._disk.log_bytes

    @property
    def has_lease(self) -> bool:
        """Whether what is applied here may be read without asking anybody."""
        return self.raft.has_lease(self.applied, now=self._loop.time())

    # -- writing and reading --------------------------------------------------------------------

    async def propose(self, command: bytes) -> object:
        """Have a command applied on every server; its result.

        Raises:
            NoLeaderError: We do not lead. Nothing was done.
            OutcomeUnknownError: Leadership, or patience, was lost first: it may have happened.
        """
        return await awaited(partial(self.begin, command))

    def begin(self, command: bytes, done: Done, metric: str = "") -> None:
        """The same without a task; the time until it is applied may be a sample of a `metric`.

        `done` is told in the midst of our work, and not in the name of whoever called this
        (`net/rpc/token_context.py`).
        """
        if self._proposals.add(command, done, metric):
            # Whoever proposes in this turn of the loop goes along.
            if self._are_many:
                # In the next one too: clients that get their answers together ask again together,
                # though not all in one turn.
                self._loop.call_soon(self._loop.call_soon, self._propose_all)
            else:
                self._loop.call_soon(self._propose_all)

    async def barrier(self, *, by_lease: bool = False) -> None:
        """Return when what is applied here includes everything acknowledged before the call.

        A follower asks its leader how far that is. With `by_lease` the leader's lease will do.

        Raises:
            NoLeaderError: Nobody leads, or cannot be sure of it.
        """
        await asyncio.shield(self.barrier_soon(by_lease=by_lease))

    def barrier_soon(self, *, by_lease: bool) -> "asyncio.Future[None]":
        """The same, without a task. Others wait for the same future: it must not be cancelled."""
        return self._rounds[by_lease].join()

    def _begin_read(self, *, by_lease: bool) -> "asyncio.Future[None]":
        self._require_part()
        read, effects = self.raft.read(now=self._loop.time(), by_lease=by_lease)
        if isinstance(read, NotLeader):
            raise NoLeaderError(read.leader)
        waiting: asyncio.Future[None] = self._loop.create_future()
        self._reads[read] = waiting
        self._act(effects)
        return waiting

    def _catch_up(self) -> None:
        """Ask the leader for its commit index, and set `has_caught_up` once that is applied.

        The read has no timeout. It fails if the leader changes, and is repeated with the next one.
        """

        def finish(read: "asyncio.Future[None]") -> None:
            if read.exception() is None and read is self._catch_up_read:
                self.has_caught_up = True

        with suppress(NoLeaderError):
            self._catch_up_read = self._begin_read(by_lease=True)
            self._catch_up_read.add_done_callback(finish)

    def change_members(self, members: Membership) -> str | None:
        """Put another membership in force; why not, or None.

        Raises:
            NoLeaderError: We do not lead.
        """
        self._require_part()
        result, effects = self.raft.change_members(members, now=self._loop.time())
        self._act(effects)
        if isinstance(result, NotLeader):
            raise NoLeaderError(result.leader)
        return result.why if isinstance(result, Busy) else None

    def amend(self, charter: ClusterMeta) -> str | None:
        """Give the group a name, or raise its level; why not, or None.

        Raises:
            NoLeaderError: We do not lead.
        """
        self._require_part()
        result, effects = self.raft.amend(charter, now=self._loop.time())
        self._act(effects)
        if isinstance(result, NotLeader):
            raise NoLeaderError(result.leader)
        return result.why if isinstance(result, Busy) else None

    def transfer(self, to: ServerId) -> bool:
        """Hand leadership over; False when that server cannot take it.

        Raises:
            NoLeaderError: We do not lead.
        """
        self._require_part()
        result, effects = self.raft.transfer(to, now=self._loop.time())
        self._act(effects)
        if isinstance(result, NotLeader):
            raise NoLeaderError(result.leader)
        return result

    def _require_part(self) -> None:
        if not self.takes_part:
            raise NoLeaderError

    def handle_message(
        self, sender: ServerId, message: Message, heading: ClusterHeader | None = None
    ) -> None:
        """Take a message from another server."""
        if isinstance(message, ReadRequest) and self.is_leader and not self._readiness.is_settled:
            self._tasks.spawn(self._settle_first(sender, message, heading))
        else:
            self._take(sender, message, heading)

    async def _settle_first(
        self, sender: ServerId, message: ReadRequest, heading: ClusterHeader | None
    ) -> None:
        """A follower's read sees what a read here would see."""
        await self._readiness.settle()
        self._take(sender, message, heading)

    def _take(self, sender: ServerId, message: Message, heading: ClusterHeader | None) -> None:
        if self.takes_part and not self._is_beginning_anew:
            self._act(self.raft.handle_message(sender, message, heading, now=self._loop.time()))

    async def handle_snapshot_part(
        self,
        sender: ServerId,
        term: Term,
        offset: int,
        part: bytes,
        *,
        is_last: bool,
        heading: ClusterHeader | None = None,
    ) -> bool:
        """Take a part of a snapshot; False when it is not for us or does not fit those before."""
        is_ours, effects = self.raft.takes_snapshot(sender, heading)
        self._act(effects)
        if not is_ours or self._is_beginning_anew or not self.takes_part:
            return False
        received = await self._receiver.take(
            sender, term, offset, part, is_last=is_last, is_news=self._is_news
        )
        if isinstance(received, bool):
            return received and self.takes_part
        self._received, self._snapshots.size_bytes = received.state, received.size_bytes
        self._act(self.raft.handle_snapshot(sender, term, received.meta, now=self._loop.time()))
        self._received = None
        return True

    def _is_news(self, snapshot: SnapshotMeta) -> bool:
        return self.takes_part and snapshot.index > self.raft.log.commit

    # -- effects --------------------------------------------------------------------------------

    def _propose_all(self) -> None:
        proposed = self._proposals.take_new()
        if not proposed:
            return
        self._are_many = len(proposed) > 1
        now = self._loop.time()
        if not self.is_leader:
            self._proposals.refuse(proposed)
            return
        first, effects = self.raft.propose([one.command for one in proposed], now=now)
        if isinstance(first, NotLeader | Busy):
            self._proposals.refuse(proposed)
            return
        self._proposals.note_logged(proposed, first=first, term=self.raft.term)
        through = LogIndex(first + len(proposed) - 1)
        self.measures.note_proposed(len(proposed), through=through, now=now)
        self._act(effects, at_once=True)

    def _act(self, effects: Iterable[Effect], *, at_once: bool = False) -> None:
        """Do what Raft asks for; `at_once`: what is to be saved does not wait for more."""
        saves: list[Save] = []
        for effect in effects:
            match effect:
                case Save():
                    # After what is sent: the other servers' disks work meanwhile, and our writer
                    # does not take the interpreter's lock from under us.
                    saves.append(effect)
                case Send():
                    self._transport.send(effect.to, effect.message, effect.heading)
                case Committed(through):
                    self.measures.note_committed(through, now=self._loop.time())
                    # As a follower, after what the leader waits for.
                    self._applier.go_on(is_urgent=self.is_leader)
                case ReadReady():
                    self._finish_read(effect)
                case ReadFailed():
                    waiting = self._reads.pop(effect.id, None)
                    if waiting is not None and not waiting.done():
                        waiting.set_exception(NoLeaderError(self.leader))
                case RoleChanged():
                    self._handle_role(effect)
                case SendSnapshot():
                    self._tasks.spawn(self._send_snapshot(effect))
                case SnapshotInstalled():
                    self._save_all(saves)
                    self._install(effect)
                case MembersChanged():
                    self._log.note_members(effect.members)
                case StrangerHeard():
                    self._log.note_stranger(effect, self.raft.charter, now=self._loop.time())
        self._save_all(saves, at_once=at_once)
        self._applier.resume()
        self._arm()

    def _save_all(self, saves: list[Save], *, at_once: bool = False) -> None:
        for save in saves:
            self._writer.save(save, at_once=at_once)
        saves.clear()

    def _handle_role(self, change: RoleChanged) -> None:
        self._log.note_role(change)
        self.measures.note_role(change.role)
        if self._has_led and change.role is not Role.LEADER:
            self._led_until = self._loop.time()
        self._has_led = change.role is Role.LEADER
        if change.role is not Role.LEADER:
            # What is in our log may be committed yet, by another leader.
            # What is committed is answered when it is applied.
            self._proposals.fail_logged("leadership was lost", after=self.raft.log.commit)
        if change.leader is not None and not self.has_caught_up:
            self._loop.call_soon(self._catch_up)
        self._on_role(change)

    def _handle_saved(self, token: SaveToken) -> None:
        if not self._has_ended:
            self.measures.note_saved(self._writer.took_s)
            self._act(self.raft.handle_saved(token, now=self._loop.time()))

    def _handle_refused(self, error: StorageError) -> None:
        """The disk refuses: take no part, as who cannot write can promise nothing."""
        if self._has_ended:
            return
        self._refused_at = self._loop.time()
        logger.error(
            "%s: this server takes no part in the consistent store until it can; %s",
            error, self._log.who_serves_without_us(),
        )  # fmt: skip
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._act(self.raft.stand_aside(now=self._refused_at))

    def _handle_accepted(self) -> None:
        """The disk has taken what it had refused: take part again."""
        if self._has_ended or self._refused_at is None:
            return
        now = self._loop.time()
        refused_s, self._refused_at = now - self._refused_at, None
        logger.warning(
            "the disk can be written again: this server takes part in the consistent store again, "
            "after %.0f seconds; nothing is lost", refused_s,
        )  # fmt: skip
        # Whoever leads by now has the time to be heard before we stand for election.
        self._act(self.raft.stand_aside(now=now))

    def stop(self) -> None:
        """Take no part from now on; whoever waits is told."""
        self._has_ended = True
        self.on_loop.close()
        if self._timer is not None:
            self._timer.cancel()
        self._proposals.close("this server has stopped")
        waiting = [*self._reads.values(), *self._applier.close()]
        for future in waiting:
            settle(future, NoLeaderError())
        self._reads.clear()

    def _finish_read(self, read: ReadReady) -> None:
        waiting = self._reads.pop(read.id, None)
        if waiting is not None and not waiting.done():
            self._applier.wait(read.index, waiting)

    # -- snapshots ------------------------------------------------------------------------------

    def freeze(self) -> tuple[SnapshotMeta, Iterator[bytes]]:
        """What is applied: which state that is, and its parts, which are taken on the loop."""
        self._applier.finish()
        return self.raft.snapshot_meta(self.applied), self._machine.freeze()

    @property
    def is_restoring(self) -> bool:
        """Whether another state is on its way that will take the place of this one."""
        return self._machine.is_restoring or self._restorations > 0

    @contextmanager
    def restoring(self) -> Iterator[None]:
        """Make no snapshot meanwhile: it would take the processor from who restores another state.

        The machine alone does not know that what belongs to it besides the store is not there yet.
        """
        self._restorations += 1
        try:
            yield
        finally:
            self._restorations -= 1
            self._make_snapshot_if_due()

    def _install(self, installed: SnapshotInstalled) -> None:
        assert self._received is not None
        logger.info("restoring a snapshot of the leader's: index=%d", installed.meta.index)
        self._machine.restore(self._received)
        self._applier.restored(installed.meta.index)
        self._snapshots.rewrite_log()

    def _make_snapshot_if_due(self) -> None:
        if self._snapshots.begin_if_due():
            self._tasks.spawn(self._snapshots.make())

    async def _send_snapshot(self, ask: SendSnapshot) -> None:
        index, is_ok = await self._snapshots.send(ask, self._transport)
        if not self._has_ended:
            now = self._loop.time()
            self._act(self.raft.handle_snapshot_sent(ask.to, index, is_ok=is_ok, now=now))

    # -- timer ----------------------------------------------------------------------------------

    def _arm(self) -> None:
        if not self.takes_part:
            return
        deadline_at = self.raft.next_deadline_at
        if self._timer is not None:
            # Deadlines move on with every message: one that is too early is armed again then.
            if self._timer.when() <= deadline_at:
                return
            self._timer.cancel()
        self._timer = self._loop.call_at(deadline_at, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if not self._is_beginning_anew:
            self._act(self.raft.handle_timer(now=self._loop.time()))
