"""The running suspicions: how long each suspect member has, and what shortens that (8.5).

Two clocks may run for a suspect. Lifeguard's says how long it may be silent (`suspicion.py`). The
other one needs crash evidence (`crash_evidence.py`), compatible with members that know nothing of it:

    the first refusal is heard of           the chosen witnesses dial, and report a refusal
    we and another member were refused      after the floor we dial once more
    that is refused                         the suspect is declared dead
    anything else comes of it               the evidence is void, Lifeguard's time goes on

Whom to believe, and what a declaration leads to, is decided in `state_merge.py`.
"""

from collections.abc import Callable
from typing import Protocol

from msgspec import Struct

from gossip.swim.context import SwimContext
from gossip.swim.crash_evidence import CrashEvidence, choose_witnesses
from gossip.swim.deadlines import Deadline
from gossip.swim.history import Step
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.suspicion import Suspicion, confirmations_wanted, suspicion_s_min
from gossip.swim.table import MemberEntry
from gossip.swim.tcp_ping import TcpPinger
from gossip.types import MemberName, MemberState
from gossip.wire.messages import Dead, Suspect


class _Case(Struct, eq=False):
    entry: MemberEntry
    suspicion: Suspicion
    refusals: CrashEvidence
    timeout: Deadline | None = None
    verdict: Deadline | None = None
    """Armed once the evidence is complete."""
    silent_until: float = 0.0
    """Its silence counts for nothing before: we did not listen."""


class SuspicionHandler(Protocol):
    """Who applies what a suspicion comes to: `StateMerger`."""

    def handle_suspect(self, suspect: Suspect, *, now: float) -> None:
        """A connection of ours to a member was refused."""

    def handle_dead(self, dead: Dead, *, now: float) -> object:
        """A suspicion has ended without a refutation."""


class SuspicionTracker:
    """Every suspicion under way.

    Invariant: a suspicion runs exactly while its member is suspect.
    """

    def __init__(
        self,
        shared: SwimContext,
        *,
        carrier: PacketBuilder,
        dialer: TcpPinger,
        handler: SuspicionHandler,
        away_s: Callable[[bytes], float],
    ) -> None:
        """`away_s` tells from a member's metadata for how long it asks not to be missed."""
        self._away_s = away_s
        self._config, self._own_name = shared.config.swim, shared.name
        self._shared, self._table, self._history = shared, shared.table, shared.history
        self._hearing, self._deadlines = shared.hearing, shared.deadlines
        self._carrier, self._dialer, self._handler = carrier, dialer, handler
        self._cases: dict[MemberName, _Case] = {}
        self._resting: set[MemberName] = set()

    def __contains__(self, name: MemberName) -> bool:
        return name in self._cases

    def begin(self, entry: MemberEntry, suspect: Suspect, *, now: float) -> None:
        """Suspect a member on this accusation."""
        suspicion = self._new_suspicion(entry, suspect.from_node, now=now)
        refusals = CrashEvidence(self._own_name, floor_s=self._config.crash_floor_s)
        self._cases[entry.name] = case = _Case(entry, suspicion, refusals)
        self._arm_timeout(case, suspicion.deadline_at)
        self._hear_refusal(case, suspect, now=now)

    def hear(self, suspect: Suspect, *, now: float) -> bool:
        """Take another accusation of a suspect; True if it is news."""
        case = self._cases[suspect.node]
        confirms = case.suspicion.confirm(suspect.from_node)
        if confirms:
            at = max(case.suspicion.deadline_at, case.silent_until)
            if self._config.fair_hearing:
                # Differs from memberlist, which declares at once whom it has suspected for long:
                # members that were cut off together agree before the suspect has heard of it.
                at = max(at, now + self._config.probe_interval_s)
            self._arm_timeout(case, at)
        return self._hear_refusal(case, suspect, now=now) or confirms

    def grant(self, lost_s: float, *, now: float) -> None:
        """Prolong every suspicion by time in which no refutation could have reached us."""
        for case in self._cases.values():
            case.suspicion.grant(lost_s, now=now)
            self._arm_timeout(case, max(case.suspicion.deadline_at, case.silent_until))

    def postpone(self, *, until: float) -> None:
        """Declare nobody dead for silence before `until`."""
        for case in self._cases.values():
            if case.timeout is not None and case.timeout.at < until:
                self._arm_timeout(case, until)
            case.silent_until = until

    def end(self, name: MemberName) -> None:
        """End a suspicion: the member has refuted, or is gone."""
        if (case := self._cases.pop(name, None)) is not None:
            for deadline in (case.timeout, case.verdict):
                if deadline is not None:
                    self._deadlines.cancel(deadline)

    def investigate(self, entry: MemberEntry, *, now: float) -> None:
        """A datagram to a member was refused: see whether connections are, too.

        A firewall may refuse datagrams while the member is well, so that alone proves nothing.
        """
        case = self._cases.get(entry.name)
        is_known = case is not None and not case.refusals.wants_own
        if not self._shared.heeds_refusals or is_known or entry.name in self._resting:
            return
        if self._away_s(entry.meta):
            return
        self._resting.add(entry.name)
        rested_at = now + self._config.probe_timeout_s
        self._deadlines.call_at(rested_at, lambda _now: self._resting.discard(entry.name))
        self._witness(entry, now=now)

    def _hear_refusal(self, case: _Case, suspect: Suspect, *, now: float) -> bool:
        if not suspect.refused or not self._shared.heeds_refusals:
            return False
        if self._away_s(case.entry.meta):
            # It has said that nobody would listen there for a moment.
            return False
        is_first = len(case.refusals) == 0
        if not case.refusals.note(suspect.from_node, now=now):
            return False
        if is_first:
            self._ask_witnesses(case.entry, suspect, now=now)
        self._arm_verdict(case, now=now)
        return True

    def _ask_witnesses(self, accused: MemberEntry, suspect: Suspect, *, now: float) -> None:
        candidates = (
            entry
            for entry in self._table
            if entry.state == MemberState.ALIVE
            and entry.name not in (accused.name, suspect.from_node)
        )
        for chosen in choose_witnesses(accused.name, accused.incarnation, candidates):
            if suspect.from_node == self._own_name:
                # They would hear of it by gossip; told directly they are sooner.
                self._carrier.send_exactly(chosen, suspect)
            elif chosen.name == self._own_name:
                self._witness(accused, now=now)

    def _witness(self, entry: MemberEntry, *, now: float) -> None:
        incarnation = entry.incarnation

        def report(is_refused: bool, now: float) -> None:
            if is_refused:
                suspect = Suspect(incarnation, entry.name, self._own_name, True)
                self._handler.handle_suspect(suspect, now=now)

        self._dialer.dial(entry, now=now, then=report)

    def _arm_verdict(self, case: _Case, *, now: float) -> None:
        due_at = case.refusals.due_at
        if due_at is None or case.verdict is not None:
            return

        def judge(is_refused: bool, now: float) -> None:
            if self._cases.get(case.entry.name) is not case:
                return
            if is_refused and self._shared.heeds_refusals:
                self._declare_dead(case.entry, refused=True, now=now)
                return
            case.refusals.void()
            entry = case.entry
            self._history.note(
                entry.name,
                Step.ANSWERED,
                by=self._own_name,
                incarnation=entry.incarnation,
                now=now,
            )

        def dial_once_more(now: float) -> None:
            self._dialer.dial(case.entry, now=now, then=judge)

        case.verdict = self._deadlines.call_at(due_at, dial_once_more)

    def _declare_dead(self, entry: MemberEntry, *, refused: bool, now: float) -> None:
        dead = Dead(entry.incarnation, entry.name, self._own_name, refused)
        self._handler.handle_dead(dead, now=now)

    def _new_suspicion(self, entry: MemberEntry, accuser: MemberName, *, now: float) -> Suspicion:
        config, count = self._config, len(self._table)
        s_min = suspicion_s_min(
            count, mult=config.suspicion_mult, probe_interval_s=config.probe_interval_s
        )
        if away_s := self._away_s(entry.meta):
            s_min = max(s_min, away_s)
            return Suspicion(accuser, wanted=0, s_min=s_min, s_max=s_min, now=now)
        wanted = confirmations_wanted(count, mult=config.suspicion_mult) if config.lifeguard else 0
        return Suspicion(
            accuser,
            wanted=wanted,
            s_min=s_min,
            s_max=s_min * config.suspicion_max_mult,
            now=now,
        )

    def _arm_timeout(self, case: _Case, at: float) -> None:
        if case.timeout is not None:
            self._deadlines.cancel(case.timeout)

        def expire(now: float) -> None:
            # Beyond Lifeguard: confirmations shorten the wait of those who would hear a refutation.
            is_unfair = self._config.fair_hearing and self._hearing.is_deaf(now)
            if is_unfair and at < case.suspicion.latest_at:
                self._arm_timeout(case, case.suspicion.latest_at)
            else:
                self._declare_dead(case.entry, refused=False, now=now)

        case.timeout = self._deadlines.call_at(at, expire)
