"""Crash evidence: TCP connections refused by a suspect member's host.

A host refuses connections if the process has exited, but not if it is slow or paused, and packet
loss causes no refusals. Refusals may therefore shorten a suspicion, while timeouts never do.
`swim/suspicion_tracker.py` schedules the TCP pings and acts on the evidence.
"""

from collections.abc import Iterable
from heapq import nsmallest
from typing import Final
from zlib import crc32

from gossip.swim.table import MemberEntry
from gossip.types import Incarnation, MemberName

WITNESSES_ASKED: Final = 2
"""Number of members that send a TCP ping to a suspect after the first refusal is reported."""
REFUSALS_WANTED: Final = 2
"""Refused connections needed to shorten a suspicion, including one seen locally."""
REFUSALS_MAX: Final = 4
"""Further refusals reported by other members are neither counted nor gossiped."""


def choose_witnesses(
    accused: MemberName, incarnation: Incarnation, candidates: Iterable[MemberEntry]
) -> list[MemberEntry]:
    """Choose the members that verify a refused connection by pinging the suspect over TCP.

    The choice is a hash of the arguments, so members with the same candidates agree without
    coordination. This avoids a storm of connections from the whole pool.
    """
    subject = b"%s %d " % (accused.encode(errors="surrogateescape"), incarnation)
    start = crc32(subject)

    def rank(entry: MemberEntry) -> tuple[int, str]:
        return crc32(entry.name.encode(errors="surrogateescape"), start), entry.name

    return nsmallest(WITNESSES_ASKED, candidates, key=rank)


class CrashEvidence:
    """The members whose connections to one suspect were refused during one suspicion.

    Invariant: `due_at` is set once both this member and another have seen a refusal, unless the
    evidence was voided.
    """

    __slots__ = ("_first_at", "_floor_s", "_is_void", "_own_name", "_witnesses")

    def __init__(self, own_name: MemberName, *, floor_s: float) -> None:
        self._own_name, self._floor_s = own_name, floor_s
        self._witnesses: set[MemberName] = set()
        self._first_at = 0.0
        self._is_void = False

    def __len__(self) -> int:
        return len(self._witnesses)

    @property
    def wants_own(self) -> bool:
        """Whether a refused connection seen by the local member would add to the crash evidence."""
        return not self._is_void and self._own_name not in self._witnesses

    @property
    def due_at(self) -> float | None:
        """When the suspect may be declared dead, or None if the evidence is insufficient."""
        is_shared = len(self._witnesses) >= REFUSALS_WANTED and self._own_name in self._witnesses
        return self._first_at + self._floor_s if is_shared and not self._is_void else None

    def record(self, witness: MemberName, *, now: float) -> bool:
        """Record a refused connection seen by `witness`. Return True if it was counted."""
        is_own = witness == self._own_name
        if self._is_void or witness in self._witnesses:
            return False
        if not is_own and len(self._witnesses) >= REFUSALS_MAX:
            return False
        if not self._witnesses:
            self._first_at = now
        self._witnesses.add(witness)
        return True

    def void(self) -> None:
        """Invalidate the evidence because the final TCP ping was not refused."""
        self._is_void = True
