"""Stores the spells of each instance and node. `spells.py` has their rules. No I/O.

A full history can have 20,000 instances with a spell each, so an instance has only one tuple.
"""

from collections.abc import Iterable, Iterator
from enum import Enum, auto
from math import inf
from typing import Final

from msgspec import Struct

from svcmesh.catalog.history.change_entries import HOUR_S, Place

EXACT_MIN, EXACT_MAX = 12, 64
"""How many of a check's latest spells keep their times. Older ones become a total per hour."""
EXACT_IN_ALL: Final = 8000
"""Between those bounds, the instances and nodes share this number."""


class End(Enum):
    """How a spell ended."""

    STATUS = auto()
    """The check got another status. This is also the value while the spell lasts."""
    UNSEEN = auto()
    """The spell ended while this agent was down, so its length is an upper limit."""
    REMOVED = auto()
    """The check was removed, and its instance or node stayed."""
    LEFT = auto()
    """The check was removed with its instance or node."""
    UNRESOLVED = auto()
    """Like `LEFT`, but the instance had failed, so a successor can continue the spell."""


class Spell(Struct, eq=False, gc=False):
    """A period in which a check had one status other than passing."""

    check_id: str
    status: str
    service: str
    node: str
    served_id: str
    began_utc: float
    opened: int
    """The number of the log entry that began it."""
    ended_utc: float = inf
    closed: float = inf
    """The number of the log entry that ended it."""
    end: End = End.STATUS
    text: str = ""
    """The check's first output."""
    is_start: bool = False
    is_listed: bool = False

    @property
    def is_open(self) -> bool:
        return self.closed == inf


class Timelines:
    """The spells of all checks. Those of one check are in order."""

    def __init__(self) -> None:
        self._by_node: dict[str, dict[str, tuple[Spell, ...]]] = {}
        self._place_count = 0

    def places(self) -> Iterator[Place]:
        """Iterate over the instances and nodes that have spells. They may change meanwhile."""
        for node, timelines in [*self._by_node.items()]:
            for service_id in [*timelines]:
                yield node, service_id

    def of(self, place: Place) -> tuple[Spell, ...]:
        timelines = self._by_node.get(place[0])
        return timelines.get(place[1], ()) if timelines else ()

    def of_check(self, place: Place, check_id: str) -> list[Spell]:
        return [one for one in self.of(place) if one.check_id == check_id]

    def latest(self, place: Place, check_id: str) -> Spell | None:
        return next((one for one in reversed(self.of(place)) if one.check_id == check_id), None)

    def append(self, place: Place, spell: Spell) -> None:
        exact = min(max(EXACT_IN_ALL // (self._place_count + 1), EXACT_MIN), EXACT_MAX)
        spells = self.of(place)
        if len(spells) >= 2 * exact and len(spells) % exact == 0:
            checks = (self.of_check(place, each) for each in {one.check_id for one in spells})
            merged = {one for of_check in checks for one in _merge_by_hour(of_check[:-exact])}
            spells = tuple(one for one in spells if one not in merged)
        self.replace(place, (*spells, spell))

    def replace(self, place: Place, spells: Iterable[Spell]) -> None:
        node, service_id = place
        timelines = self._by_node.setdefault(node, {})
        self._place_count -= service_id in timelines
        if kept := tuple(spells):
            timelines[service_id] = kept
            self._place_count += 1
        else:
            timelines.pop(service_id, None)
        if not timelines:
            del self._by_node[node]


def _merge_by_hour(spells: Iterable[Spell]) -> Iterator[Spell]:
    """Add each spell's length to the first with its hour, status and service, and yield it."""
    totals: dict[tuple[float, str, str], Spell] = {}
    for one in spells:
        total = totals.setdefault((one.began_utc // HOUR_S, one.status, one.service), one)
        if total is not one:
            total.ended_utc += one.ended_utc - one.began_utc
            yield one
