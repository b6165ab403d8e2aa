"""Serf's member list, with statuses derived from SWIM events and intents (10.4 to 10.7).

    status     SWIM: joined   SWIM: gone       join intent   leave intent
    unknown    alive (1)      -                buffered      buffered
    alive      alive          failed (2)       alive         leaving
    leaving    alive          left             alive         leaving
    failed     alive          -                failed        left
    left       alive          -                left          left

(1) Or leaving, if a leave intent is buffered. (2) Or left, if SWIM reports a graceful leave.
An intent applies only if it is newer than the member's status time. `message_handler.py` handles
intents about the local member.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import lru_cache
from itertools import takewhile
from math import inf

from msgspec import Struct

from gossip.config import SerfConfig
from gossip.errors import DecodeError
from gossip.serf import drops
from gossip.serf.events import (
    Effect,
    Member,
    MemberEvent,
    MemberFailed,
    MemberJoined,
    MemberLeft,
    MemberReaped,
    MemberStatus,
    MemberUpdated,
)
from gossip.serf.failed_peers import FailedPeers
from gossip.serf.intents import RecentIntents
from gossip.serf.removals import Cause, HostKey, Removal, Removals, host_key
from gossip.swim.effects import MessageDropped
from gossip.swim.extensions.history import History, Reason, Step
from gossip.types import Address, LamportTime, MemberName, MemberState
from gossip.wire.messages import JoinIntent, LeaveIntent, PushPullNode
from gossip.wire.serf_values import decode_tags_untrusted

_DEPARTED = (MemberStatus.LEAVING, MemberStatus.LEFT)

_STATUSES = {
    MemberState.ALIVE: MemberStatus.ALIVE,
    MemberState.SUSPECT: MemberStatus.ALIVE,
    MemberState.DEAD: MemberStatus.FAILED,
    MemberState.LEFT: MemberStatus.LEFT,
}


class MemberRecord(Struct):
    """Serf's record of one member. `member` is the public view, replaced on every change."""

    member: Member
    status_ltime: LamportTime
    gone_at: float = inf
    """When the member failed or left. Infinite while it is alive or leaving."""


class Members:
    """All members that have not been reaped, with indexes of the failed and left ones.

    `lost` holds the failed peers to reconnect to, including those already reaped. `removals` holds
    hosts that are neither live nor failed any more.

    Invariants: each index holds exactly the members with its status, ordered by `gone_at`. Above
    `members_max`, the members that failed or left earliest are reaped first.
    """

    def __init__(
        self,
        config: SerfConfig,
        *,
        members_max: int,
        identity_tag: str,
        history: History,
        emit: Callable[[Effect], None],
    ) -> None:
        self._config, self._members_max = config, members_max
        self._identity_tag, self._history, self._emit = identity_tag, history, emit
        self.lost = FailedPeers(size_max=config.lost_peers_max)
        self.removals = Removals()
        self.keeps_restored = False
        """If True, `confirm_restored` reaps nothing. See `Reconciler.is_in_use`."""
        self.revision = 0
        """Incremented whenever the data sent in a push/pull changes: the member names, their status
        times or the left members.
        """
        self._records: dict[MemberName, MemberRecord] = {}
        self._failed: dict[MemberName, MemberRecord] = {}
        self._left: dict[MemberName, MemberRecord] = {}
        self._intents = RecentIntents(size_max=config.recent_intents_max)
        self._restored: set[MemberName] = set()
        """Failed members restored after a restart and not yet checked against a peer's state."""
        self._changed: dict[MemberName, None] | None = None
        """The next result of `take_changed`, or None before its first call."""

    def __len__(self) -> int:
        return len(self._records)

    def __iter__(self) -> Iterator[MemberRecord]:
        return iter(self._records.values())

    @property
    def failed_count(self) -> int:
        return len(self._failed)

    def failed(self) -> list[tuple[Member, float]]:
        """Return the failed members and their failure times, earliest first."""
        return [(record.member, record.gone_at) for record in self._failed.values()]

    def restore_failed(self, failed: Iterable[tuple[Member, float]]) -> None:
        """Restore the result of `failed` after a restart. Call this before joining."""
        for member, gone_at in failed:
            if member.name not in self._records:
                record = MemberRecord(member, LamportTime(0), gone_at)
                self._records[member.name] = self._failed[member.name] = record
                self._restored.add(member.name)
                self._note_change(member.name)
        self.revision += 1

    def is_restored(self, name: MemberName) -> bool:
        """Return whether a member is listed as failed only because of `restore_failed`."""
        return name in self._restored and name in self._failed

    def confirm_restored(self, known: Container[MemberName]) -> None:
        """Reap restored failed members that are not in `known`, a peer's newer member list."""
        if not self.keeps_restored:
            self.reap_restored(known)

    def reap_restored(self, known: Container[MemberName] = ()) -> None:
        """Reap the members that have been failed since before the restart, unless in `known`."""
        restored, self._restored = self._restored, set()
        for name in sorted(restored.intersection(self._failed)):
            if name not in known:
                self._erase(name)

    def copy_failed(self, member: Member, *, failed_at: float) -> None:
        """Add a member whose failure only a peer has seen. That peer keeps redialing it.

        Do nothing if the list is full, or if anything more recent is known about the name.
        """
        name, record = member.name, self._records.get(member.name)
        if record is None:
            if len(self) >= self._members_max or self._intents.leave_ltime(name) is not None:
                return
        elif record.gone_at >= failed_at:
            return
        else:
            self._note_removal(record.member, Cause.PRUNED, now=failed_at)
            self._erase(name)
        self.removals.discard(self.key_of(member))
        self._records[name] = self._failed[name] = MemberRecord(member, LamportTime(0), failed_at)
        self._failed = dict(sorted(self._failed.items(), key=lambda item: item[1].gone_at))
        self.revision += 1
        self._report(MemberFailed(member, is_copied=True))

    def take_changed(self) -> Iterable[MemberName]:
        """Return the names of members changed since the last call. The first call returns all."""
        changed, self._changed = self._changed, {}
        return self._records if changed is None else changed

    @property
    def present_count(self) -> int:
        """The number of members that have neither failed nor left."""
        return len(self._records) - len(self._failed) - len(self._left)

    @property
    def left_count(self) -> int:
        return len(self._left)

    @property
    def left_names(self) -> tuple[MemberName, ...]:
        return tuple(self._left)

    def get(self, name: MemberName) -> MemberRecord | None:
        return self._records.get(name)

    def identity_of(self, member: Member) -> str:
        """Return the value of the tag that is unique to a member's host, or "" if it has none."""
        return member.tags.get(self._identity_tag, "")

    def key_of(self, member: Member) -> HostKey:
        return host_key(member.name, self.identity_of(member))

    def status_ltimes(self) -> dict[MemberName, LamportTime]:
        """Return the Lamport time of each member's last join or leave intent, sorted by name."""
        ltimes = {name: record.status_ltime for name, record in self._records.items()}
        return {name: ltimes[name] for name in sorted(ltimes)}

    def newer_ltimes(
        self, ltimes: Mapping[MemberName, LamportTime]
    ) -> list[tuple[MemberName, LamportTime]]:
        """Return the (name, Lamport time) pairs of a peer that are newer than the local ones.

        The time is that of the member's last join or leave intent. Unknown members are included.
        Every push/pull lists all members, and in a large pool nearly all are already up to date.
        """
        lookup = self._records.get
        return [
            (name, ltime)
            for name, ltime in ltimes.items()
            if (record := lookup(name)) is None or ltime > record.status_ltime
        ]

    def handle_joined(self, node: PushPullNode, *, now: float) -> bool:
        """Add a member that joined or returned, and emit `MemberJoined`.

        Its status is alive, or leaving if it is new and its leave intent arrived first. Return True
        if it was a failed peer and other failed peers remain, which may have returned too.
        """
        record = self._records.get(node.name)
        status, ltime = MemberStatus.ALIVE, LamportTime(0)
        if record is not None:
            self._unlist(node.name)
            ltime = record.status_ltime
        elif (left_ltime := self._intents.leave_ltime(node.name)) is not None:
            status, ltime = MemberStatus.LEAVING, left_ltime
        else:
            ltime = self._intents.join_ltime(node.name) or ltime
        member = self._member_of(node, status)
        self._note_alive(member, record, now=now)
        was_missed = self.lost.mark_returned(member.name, member.address, now=now)
        self._records[node.name] = MemberRecord(member, ltime)
        self.revision += 1
        self._report(MemberJoined(member))
        while len(self._records) > self._members_max and self._forget_longest_gone():
            pass
        return was_missed

    def adopt(self, members: Iterable[Member]) -> None:
        """Add members without emitting events, skipping known names. Used by the simulator."""
        self.revision += 1
        no_intent = LamportTime(0)
        for member in members:
            if member.name not in self._records:
                self._records[member.name] = MemberRecord(member, no_intent)

    def handle_updated(self, node: PushPullNode, *, now: float) -> None:
        """Update a member's tags after SWIM reports new metadata."""
        record = self._records.get(node.name)
        if record is None:
            self._emit(MessageDropped(drops.UNKNOWN_MEMBER, node.name))
            return
        member = self._member_of(node, record.member.status)
        self._note_alive(member, record, now=now)
        record.member = member
        self._report(MemberUpdated(member))

    def handle_gone(self, node: PushPullNode, *, now: float) -> None:
        """Mark a member as left if it announced its leave, and otherwise as failed."""
        record = self._records.get(node.name)
        if record is None:
            self._emit(MessageDropped(drops.UNKNOWN_MEMBER, node.name))
            return
        self.revision += 1
        record.gone_at = now
        # Differs from Serf, where members that missed the leave intent list the member as failed
        # (hashicorp/consul#3706). Here SWIM's leave message is also accepted as a graceful leave.
        has_left = node.state == MemberState.LEFT or record.member.status == MemberStatus.LEAVING
        if has_left and record.member.status in (MemberStatus.LEAVING, MemberStatus.ALIVE):
            record.member = self._member_of(node, MemberStatus.LEFT)
            self._left[node.name] = record
            is_graceful = node.state == MemberState.LEFT
            self._note_removal(record.member, Cause.LEFT if is_graceful else Cause.FORCED, now=now)
            self._report(MemberLeft(record.member, is_graceful=is_graceful))
        elif record.member.status == MemberStatus.ALIVE:
            record.member = self._member_of(node, MemberStatus.FAILED)
            self._failed[node.name] = record
            identity = self.identity_of(record.member)
            self.lost.add(node.name, record.member.address, identity=identity, now=now)
            self._report(MemberFailed(record.member))

    def handle_join_intent(self, intent: JoinIntent, *, now: float) -> bool:
        """Apply a join intent. Return True if it is new and should be rebroadcast (10.5)."""
        record = self._records.get(intent.node)
        if record is None:
            return self._intents.record(intent, now=now)
        if intent.ltime <= record.status_ltime:
            return False
        record.status_ltime = intent.ltime
        self.revision += 1
        if record.member.status == MemberStatus.LEAVING:
            record.member = replace(record.member, status=MemberStatus.ALIVE)
        return True

    def handle_leave_intent(self, intent: LeaveIntent, *, now: float) -> bool:
        """Apply a leave intent. Return True if it is new and should be rebroadcast (10.6).

        With `intent.prune`, a member is reaped immediately unless its status was alive. In that
        case the caller waits and then calls `prune`.
        """
        record = self._records.get(intent.node)
        if record is None:
            self.lost.forget(intent.node)
            return self._intents.record(intent, now=now)
        if intent.ltime <= record.status_ltime:
            return False
        record.status_ltime = intent.ltime
        self.revision += 1
        self.lost.forget(intent.node)
        match record.member.status:
            case MemberStatus.ALIVE:
                self._record(Step.LEAVING, record.member, now=now)
                record.member = replace(record.member, status=MemberStatus.LEAVING)
                return True
            case MemberStatus.FAILED:
                self.remove_failed(record, prune=intent.prune, now=now)
            case MemberStatus.NONE:
                return False
            case MemberStatus.LEAVING | MemberStatus.LEFT:
                if intent.prune:
                    self.prune(intent.node, now=now)
        return True

    def remove_failed(self, record: MemberRecord, *, prune: bool, now: float) -> None:
        """Mark a failed member as left, and with `prune` also reap it."""
        name = record.member.name
        self._record(Step.LEFT, record.member, now=now)
        self._note_removal(record.member, Cause.PRUNED if prune else Cause.FORCED, now=now)
        self._unlist(name)
        self.lost.forget(name)
        record.member = replace(record.member, status=MemberStatus.LEFT)
        # Differs from Serf: the tombstone timeout starts now rather than at the failure.
        record.gone_at = now
        self._left[name] = record
        self.revision += 1
        self._report(MemberLeft(record.member, is_graceful=False))
        if prune:
            self._erase(name)

    def prune(self, name: MemberName, *, now: float) -> None:
        """Reap a member if its status is still leaving or left."""
        record = self._records.get(name)
        if record is not None and record.member.status in _DEPARTED:
            self._note_removal(record.member, Cause.PRUNED, now=now)
            self._erase(name)

    def reap(self, *, now: float) -> None:
        """Reap failed and left members and buffered intents whose timeouts have passed (10.7)."""
        failed_s, left_s = self._config.reconnect_timeout_s, self._config.tombstone_timeout_s
        for member in _gone_before(self._failed, now - failed_s):
            self._note_removal(member, Cause.EXPIRED, now=now)
            self._erase(member.name)
        for member in _gone_before(self._left, now - left_s):
            self._erase(member.name)
        self.removals.forget_before(now - max(failed_s, left_s))
        self._intents.forget_before(now - self._config.recent_intent_timeout_s)

    def _note_alive(self, member: Member, former: MemberRecord | None, *, now: float) -> None:
        """Forget a live host's removal. If it took another host's name, mark that host pruned."""
        if former is not None and self.identity_of(former.member) != self.identity_of(member):
            self._note_removal(former.member, Cause.PRUNED, now=now)
        self.removals.discard(self.key_of(member))
        self._restored.discard(member.name)

    def _note_removal(self, member: Member, cause: Cause, *, now: float) -> None:
        removal = Removal(self.key_of(member), member.name, member.incarnation, cause)
        self.removals.add(removal, at=now)

    def _note_change(self, name: MemberName) -> None:
        if self._changed is not None:
            self._changed[name] = None

    def _report(self, event: MemberEvent) -> None:
        self._note_change(event.member.name)
        self._emit(event)

    def _record(self, step: Step, member: Member, *, now: float) -> None:
        self._history.record(
            member.name,
            step,
            by=member.name,
            reason=Reason.LEAVE,
            incarnation=member.incarnation,
            now=now,
        )

    def _member_of(self, node: PushPullNode, status: MemberStatus) -> Member:
        try:
            return _member_untrusted(node, status)
        except DecodeError as error:
            self._emit(MessageDropped(error.reason, node.name))
            return _member(node, {}, status)

    def _forget_longest_gone(self) -> bool:
        oldest = [next(iter(gone.values())) for gone in (self._failed, self._left) if gone]
        if not oldest:
            return False
        self._erase(min(oldest, key=lambda record: record.gone_at).member.name)
        return True

    def _erase(self, name: MemberName) -> None:
        self._unlist(name)
        self.revision += 1
        self._report(MemberReaped(self._records.pop(name).member))

    def _unlist(self, name: MemberName) -> None:
        self._failed.pop(name, None)
        self._left.pop(name, None)


def _gone_before(index: Mapping[MemberName, MemberRecord], cutoff_at: float) -> list[Member]:
    return [one.member for one in takewhile(lambda one: one.gone_at < cutoff_at, index.values())]


@lru_cache(maxsize=8192)
def as_member(node: PushPullNode) -> Member:
    """Convert a SWIM node to a Serf member. Invalid tags become an empty mapping.

    Cached because an admission hook gets the whole member list of a push/pull at once.
    """
    status = _STATUSES[MemberState(node.state)]
    try:
        return _member_untrusted(node, status)
    except DecodeError:
        return _member(node, {}, status)


@lru_cache(maxsize=8192)
def _member_untrusted(node: PushPullNode, status: MemberStatus) -> Member:
    """Convert a SWIM node to a Serf member, raising `DecodeError` if its tags are invalid.

    Cached so that equal members share one object. A simulated pool of thousands would otherwise
    hold millions.
    """
    return _member(node, decode_tags_untrusted(node.meta), status)


def _member(node: PushPullNode, tags: dict[str, str], status: MemberStatus) -> Member:
    address = Address.from_packed(node.addr, node.port)
    return Member(node.name, address, tags, status, node.incarnation, node.vsn)
