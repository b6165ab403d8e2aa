"""Sends a doubtful accusation to the accused member, and waits for a refutation before applying it.

When a partition ends, each side still gossips its suspect and dead messages about the other, and
lists them in every push/pull. The first member across checks them, and passes nothing on meanwhile.
A reachable member refutes, which makes the accusation stale.

    accusation                       is doubtful if
    dead entry of a push/pull        always
    suspect entry of a push/pull     a different member was accused recently, or the local member
                                     may have been cut off recently
    suspect message                  its sender was accused recently; or it is secondhand, and the
                                     local member may have been cut off recently
    failure of a suspect             other members have refuted meanwhile, as after a partition
    failure without a suspicion      always, because the member has had no chance to refute
    leave                            another host may have sent it (`contested_names.py`)

Other accusations apply at once. Otherwise a slow or dead host would get a datagram from every
member. If the application names no hubs, all apply at once, as in memberlist.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, NamedTuple

from gossip.swim.context import SwimContext
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.ratelimit import TokenBucket
from gossip.swim.relays import choose_hubs
from gossip.swim.table import MemberEntry
from gossip.types import Address, MemberName, MemberState
from gossip.wire.messages import Dead, PushPullNode, Suspect

WAIT_SHARE: Final = 0.2
"""The wait, as a fraction of the probe timeout. An unexpected dead message waits for all of it."""
RECENT_S: Final = 30.0
"""For this long after a partition, a member may still gossip what it concluded meanwhile."""
QUIET_RECENT_S: Final = 4.0
"""The same while gossip is quiet, and so has no backlog of old rumors."""
CHECKS_PER_S: Final = 100
CHECKS_BURST: Final = 1024
"""The rate limit for checks of suspicions. Further suspicions apply at once."""
HUB_CHECK_COST: Final = 32
"""A check through the hubs counts as this many, because all dependents share the same few hubs."""
FAILURE_CHECKS_PER_REFUTATION: Final = 4
FAILURE_CHECKS_MAX: Final = 256
"""Only refutations permit checks of a suspect's failure, so a zone that stays lost causes none."""
HELD_MAX: Final = 4
"""A check holds only the newest messages. More accusers would not shorten a suspicion."""

Apply = Callable[[float], object]
"""Applies an accusation at the given time, unless a refutation has made it stale."""
_Key = tuple[MemberName, type[Suspect | Dead]]


class _Check(NamedTuple):
    ends_at: float
    held: dict[Suspect | Dead, Apply]


class AccusationCheck:
    """Holds doubtful accusations. Invariant: a member has at most one check per message type."""

    def __init__(self, context: SwimContext, packets: PacketBuilder, *, now: float) -> None:
        self._context, self._config = context, context.config.swim
        self._topology, self._packets = context.topology, packets
        self._wait_s = WAIT_SHARE * self._config.probe_timeout_s
        self._checks: dict[_Key, _Check] = {}
        self._rate_limit = TokenBucket(rate_per_s=CHECKS_PER_S, burst=CHECKS_BURST, now=now)
        self._permits: deque[float] = deque(maxlen=FAILURE_CHECKS_MAX)
        """For each permitted check of a failure, the time of the refutation that permits it."""
        self._cut_off_at = -inf

    def note_refutation(self, entry: MemberEntry, *, now: float) -> None:
        """Record that a suspect or dead member is alive."""
        entry.refuted_at = now
        self._permits.extend([now] * FAILURE_CHECKS_PER_REFUTATION)

    def note_silent_relays(self, *, now: float) -> None:
        """Record that a probe's relays were silent too, so the local member may be cut off."""
        self._cut_off_at = now

    def doubts_sender(
        self, source: Address | None, *accusers: MemberName | None, now: float
    ) -> bool:
        """Return True if a suspicion from `source` may have crossed a partition.

        It is firsthand if the sender is one of `accusers`, as in an announcement of a silent host.
        """
        since = self._recent_since(now)
        senders = [] if source is None else self._context.table.at(source)
        if senders and all(_was_accused(sender, since) for sender in senders):
            return True
        is_firsthand = any(sender.name in accusers for sender in senders)
        return not is_firsthand and self._cut_off_at > since

    def doubts_entry(self, node: PushPullNode, *, now: float) -> bool:
        """Return True if a suspect or dead entry of a push/pull may have crossed a partition."""
        since = self._recent_since(now)
        if node.state == MemberState.DEAD or self._cut_off_at > since:
            return True
        # A push/pull does not name its sender, which may be any other member.
        return any(_was_accused(one, since) for one in self._context.table if one.name != node.name)

    def check_suspicion(self, suspect: Suspect, apply: Apply, *, now: float) -> None:
        """Call `apply` for a doubtful suspicion, after a check if one is possible."""
        entry = self._accused(suspect)
        # A refused connection is a response from the host, which no partition causes. A member that
        # has just refuted may be slow, and more datagrams would get it suspected again.
        if entry is None or suspect.refused or now < entry.refuted_at + RECENT_S:
            apply(now)
            return
        check = self._checks.get((entry.name, Suspect))
        cost = 1 if self._topology.has_path(entry.name) else HUB_CHECK_COST
        if check is None and self._rate_limit.try_acquire(cost, now=now):
            check = self._begin(entry, suspect, ends_at=now + self._wait_s)
        _apply_after(check, suspect, apply, now)

    def check_dead(self, dead: Dead, apply: Apply, *, source: Address | None, now: float) -> None:
        """Call `apply` for a received dead message, after a check if the message is doubtful."""
        entry = self._accused(dead)
        if entry is None or _is_own_leave(dead, entry, source):
            apply(now)
        else:
            _apply_after(self._check_failure(entry, dead, now), dead, apply, now)

    def check_timeout(self, entry: MemberEntry, *, now: float) -> float | None:
        """Check a suspect that has timed out. Return when the check ends, or None without one."""
        dead = Dead(entry.incarnation, entry.name, self._context.name)
        check = self._accused(dead) and self._check_failure(entry, dead, now)
        return check.ends_at if check else None

    def _recent_since(self, now: float) -> float:
        # One queued rumor may be the suspicion itself.
        return now - (RECENT_S if len(self._context.rumors) > 1 else QUIET_RECENT_S)

    def _accused(self, accusation: Suspect | Dead) -> MemberEntry | None:
        """Return the member to ask, or None if the accusation needs no check in any case."""
        entry = self._context.table.get(accusation.node)
        if entry is None or entry.name == self._context.name or self._topology.role_of is None:
            return None
        return None if entry.is_gone or accusation.incarnation < entry.incarnation else entry

    def _check_failure(self, entry: MemberEntry, dead: Dead, now: float) -> _Check | None:
        """Return the running check of a member's failure, or a new one if that is doubtful."""
        if check := self._checks.get((entry.name, Dead)):
            return check
        is_just_suspected = now - entry.changed_at < self._config.probe_interval_s
        if entry.state is MemberState.ALIVE or is_just_suspected:
            return self._begin(entry, dead, ends_at=now + self._config.probe_timeout_s)
        is_healing = bool(self._permits) and self._permits[-1] > entry.changed_at
        if is_healing and not dead.refused and self._topology.has_path(entry.name):
            self._permits.pop()
            return self._begin(entry, dead, ends_at=now + self._wait_s)
        return None

    def _begin(self, entry: MemberEntry, accusation: Suspect | Dead, *, ends_at: float) -> _Check:
        suspect = Suspect(accusation.incarnation, entry.name, accusation.from_node)
        hubs = [] if self._topology.has_path(entry.name) else choose_hubs(self._context, entry)
        for to in hubs or [entry]:
            self._packets.send_exactly(to, suspect)
        key = entry.name, type(accusation)
        self._checks[key] = check = _Check(ends_at, {})
        self._context.deadlines.call_at(ends_at, partial(self._end, key))
        return check

    def _end(self, key: _Key, now: float) -> None:
        # After a refutation, the messages are stale, and their senders get a correction.
        for apply in self._checks.pop(key).held.values():
            apply(now)


def _apply_after(
    check: _Check | None, accusation: Suspect | Dead, apply: Apply, now: float
) -> None:
    """Call `apply` when `check` ends, or at once if there is no check."""
    if check is None:
        apply(now)
        return
    check.held[accusation] = apply
    if len(check.held) > HELD_MAX:
        del check.held[next(iter(check.held))]


def _was_accused(entry: MemberEntry, since: float) -> bool:
    return entry.state is not MemberState.ALIVE or entry.refuted_at > since


def _is_own_leave(dead: Dead, entry: MemberEntry, source: Address | None) -> bool:
    """Return True if `dead` is a leave with the member's known incarnation, or from its address."""
    is_leave = dead.from_node == dead.node
    return is_leave and (dead.incarnation == entry.incarnation or source == entry.address)
