"""Rules for copying the joins, failures and removals that a member has missed from a peer.

A push/pull adds no failed member, and says nothing about a pruned one. An application can repair
that by comparing digests (`member_digest.py`) and exchanging reports, which it transports itself.

    the host here   peer: alive   peer: failed       peer: left    peer: forced to leave or pruned
    unknown         alive         failed             remembered    remembered
    alive           -             suspect (3)        left (1)      suspect (1)
    failed          alive (1)     -                  removed (2)   removed (2)
    removed         alive (1)     failed unless (2)  -             -

(1) If SWIM accepts the incarnation, as in a push/pull. (2) If the removal covers the failure.
(3) As (1), but only from a hub, and if a firewall keeps the local member from probing the host.
A host that the peer does not know stays as it is.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from operator import attrgetter
from typing import Annotated

from msgspec import Meta, Struct

from gossip.errors import ConfigError
from gossip.serf.events import MemberStatus
from gossip.serf.member_digest import Listing, MemberDigest
from gossip.serf.members import MemberRecord, Members, as_member
from gossip.serf.removals import Cause, HostKey, Removal
from gossip.swim.context import U32_MAX, SwimContext
from gossip.swim.versions import is_wellformed
from gossip.types import Incarnation, MemberState
from gossip.wire.limits import META_BYTES_MAX, NAME_BYTES_MAX
from gossip.wire.messages import PushPullNode
from gossip.wire.serf_values import encode_tags

Age = Annotated[float, Meta(ge=0, le=1e12)]
"""The seconds since an event. Unlike a time of day, it does not depend on the hosts' clocks."""


class HostAlive(Struct, frozen=True, array_like=True, tag=0):
    node: PushPullNode


class HostFailed(Struct, frozen=True, array_like=True, tag=1):
    node: PushPullNode
    age_s: Age


class HostRemoved(Struct, frozen=True, array_like=True, tag=2):
    removal: Removal
    age_s: Age


Report = HostAlive | HostFailed | HostRemoved


class Interest(Struct, frozen=True, array_like=True):
    """Which reports a member wants from its peer."""

    failed_count_max: Annotated[int, Meta(ge=0)]
    failed_s_max: float
    name: str = ""
    """A failed member to report even beyond these limits. Its case is ignored."""
    wants_all_removals: bool = False
    """Whether to report even the removals of hosts that the member does not list."""


class Reconciler:
    """Writes reports about the local member list, and applies those of peers."""

    def __init__(self, context: SwimContext, members: Members) -> None:
        self._name, self._table, self._members = context.name, context.table, members
        self._topology = context.topology
        self.digest = MemberDigest(members)
        self.removals = members.removals

    @property
    def revision(self) -> int:
        """A number that rises whenever a member joins, fails or is removed."""
        return self._members.revision

    @property
    def is_in_use(self) -> bool:
        """Whether a peer will report the removals that this member misses while it is stopped.

        The application sets this. If it is False, the first push/pull after a restart reaps the
        restored failed members that the peer does not list, because they may have been pruned.
        """
        return self._members.keeps_restored

    @is_in_use.setter
    def is_in_use(self, value: bool) -> None:
        self._members.keeps_restored = value

    def reports(
        self, own: Listing, peer: Listing, interest: Interest, *, now: float
    ) -> list[Report]:
        """Return what a peer lacks, given both members' listings of the same buckets.

        Removals come first, because they can free a name, and the latest failures before others.
        """
        unlisted = [key for key in peer if key not in own]
        if interest.wants_all_removals:
            unlisted = [removal.key for removal, _ in self.removals]
        alive = (key for key, has_failed in own.items() if not has_failed and peer.get(key, True))
        failed = [key for key, has_failed in own.items() if has_failed and key not in peer]
        if self._topology.is_hub and self._topology.dependents:
            failed += (key for key, has_failed in peer.items() if not has_failed and own.get(key))
        return [
            *self._removed(unlisted, now=now),
            *self._alive(alive),
            *self._failed(failed, interest, now=now),
        ]

    def _removed(self, keys: Iterable[HostKey], *, now: float) -> Iterator[HostRemoved]:
        for removal, at in filter(None, map(self.removals.get, keys)):
            if removal.cause is not Cause.EXPIRED:
                yield HostRemoved(removal, now - at)

    def _alive(self, keys: Iterable[HostKey]) -> Iterator[HostAlive]:
        for record in filter(None, map(self.digest.find, keys)):
            if (entry := self._table.get(record.member.name)) is not None and not entry.is_gone:
                yield HostAlive(entry.as_node())

    def _failed(
        self, keys: Iterable[HostKey], interest: Interest, *, now: float
    ) -> Iterator[HostFailed]:
        records = filter(None, map(self.digest.find, keys))
        for count, record in enumerate(sorted(records, key=attrgetter("gone_at"), reverse=True)):
            age_s = now - record.gone_at
            is_wanted = count < interest.failed_count_max and age_s < interest.failed_s_max
            is_named = record.member.name.lower() == interest.name.lower()
            if (is_wanted or is_named) and (node := _dead_node(record)) is not None:
                yield HostFailed(node, age_s)

    def apply(self, report: Report, *, now: float) -> PushPullNode | None:
        """Apply a peer's report. Return an entry for the caller to merge into SWIM, or None."""
        if isinstance(report, HostRemoved):
            return self._apply_removal(report.removal, removed_at=now - report.age_s, now=now)
        node = report.node
        if node.name == self._name or not _is_wellformed(node):
            return None
        if isinstance(report, HostAlive) or self._is_alive_behind_firewall(node):
            return node
        self._apply_failure(node, failed_at=now - report.age_s)
        return None

    def _is_alive_behind_firewall(self, node: PushPullNode) -> bool:
        record = self.digest.find(self._members.key_of(as_member(node)))
        is_alive = record is not None and record.member.status is MemberStatus.ALIVE
        return is_alive and not self._topology.has_path(node.name)

    def _apply_failure(self, node: PushPullNode, *, failed_at: float) -> None:
        member = replace(as_member(node), status=MemberStatus.FAILED)
        key = self._members.key_of(member)
        removed = self.removals.get(key)
        if self.digest.find(key) or (removed and _covers(*removed, member.incarnation, failed_at)):
            return
        self._members.copy_failed(member, failed_at=failed_at)

    def _apply_removal(
        self, removal: Removal, *, removed_at: float, now: float
    ) -> PushPullNode | None:
        record = self.digest.find(removal.key)
        if record is None:
            self.removals.add(removal, at=removed_at)
            return None
        member = record.member
        if member.status is MemberStatus.FAILED:
            if _covers(removal, removed_at, member.incarnation, record.gone_at):
                self.removals.add(removal, at=removed_at)
                self._members.remove_failed(record, prune=removal.cause is Cause.PRUNED, now=now)
            return None
        entry = self._table.get(member.name)
        if entry is None or member.name == self._name:
            return None
        state = MemberState.LEFT if removal.cause is Cause.LEFT else MemberState.DEAD
        return entry.as_node()._replace(state=state, incarnation=removal.incarnation)


def _covers(
    removal: Removal, removed_at: float, incarnation: Incarnation, failed_at: float
) -> bool:
    """Return whether a removal applies to a failure, instead of to an earlier run of the host.

    Neither test is enough alone. A member that missed the removal can detect the failure later, and
    the member that removed the host may have missed its last incarnation.
    """
    return incarnation <= removal.incarnation or failed_at <= removed_at


def _dead_node(record: MemberRecord) -> PushPullNode | None:
    """Encode a failed member, which SWIM may have forgotten. Return None if its tags do not fit."""
    member = record.member
    try:
        meta = encode_tags(member.tags)
    except ConfigError:
        return None
    host, port = member.address.packed, member.address.port
    return PushPullNode(
        member.name, host, port, meta, member.incarnation, MemberState.DEAD, member.vsn
    )


def _is_wellformed(node: PushPullNode) -> bool:
    return (
        0 < len(node.name.encode(errors="surrogateescape")) <= NAME_BYTES_MAX
        and len(node.addr) in (4, 16)
        and 0 < node.port < 2**16
        and len(node.meta) <= META_BYTES_MAX
        and 0 <= node.incarnation <= U32_MAX
        and node.state in tuple(MemberState)
        and is_wellformed(node.vsn)
    )
