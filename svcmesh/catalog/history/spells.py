"""Derives when each check was not passing. Every duration in the history comes from here. No I/O.

A *spell* is a period in which a check had one status other than passing. The change log passes each
entry to `Spells` once, whether it is new or loaded, so spells are not saved. They belong to a
node's ID, a service ID and a service name, and outlast node names and registrations:

1. A spell ends with the check's next status, or with its removal.
2. A failure continues through the removal of its instance, until that returns within `START_S`,
   or until a successor is registered (`successions.py`).
3. A start is forgotten if it ends within `START_S`, unless it continues a failure.
"""

from collections import OrderedDict
from collections.abc import Container
from math import inf
from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.history.change_entries import (
    AFTER_CRASH,
    START_S,
    Change,
    ChangeKind,
    Place,
    place_of,
)
from svcmesh.catalog.history.successions import Loss, Successions
from svcmesh.catalog.history.timelines import End, Spell, Timelines
from svcmesh.catalog.records import HealthStatus, is_maintenance

TOGETHER_S: Final = 2.0
"""A check that is removed this close to its instance or node was removed with it."""
_CRASH: Final = "\0crash"
"""In place of a check ID: the instance was deregistered as crashed."""
_CRITICAL: Final = HealthStatus.CRITICAL.value


class Spells:
    """Turns the entries of the change log, which must be added in order, into spells."""

    def __init__(self) -> None:
        self.timelines = Timelines()
        self.successions = Successions()
        self.away: list[Change] = []
        """The entries for this agent's own downtime, oldest first."""
        self._removals: OrderedDict[Place, Change] = OrderedDict()
        """The latest removals of instances and nodes, whose checks may still follow."""
        self._starting: dict[str, Place] = {}
        """Each lowercase service's latest instance that began a start."""

    # -- reading --------------------------------------------------------------------------------

    def at(self, number: int, change: Change) -> Spell | None:
        """Return the latest spell that a check's log entry began, continued or ended."""
        for spell in reversed(self.timelines.of(place_of(change))):
            if spell.check_id == change.check_id and spell.opened <= number:
                return spell if number <= spell.closed else None
        return None

    def judged(self, number: int, change: Change, *, now_utc: float = inf) -> Change:
        """Return a log entry as lists show it. A spell is listed where it begins and ends.

        With `now_utc`, a new instance that has no result yet is listed only after `START_S`.
        """
        if not change.check_id or change.count > 1 or is_maintenance(change.check_id):
            return change
        spell = self.at(number, change)
        if spell is None:
            return replace(change, is_new=False) if change.may_be_starting else change
        if number == spell.closed and spell.end is End.REMOVED:
            return replace(change, is_new=True, old=spell.status)
        if spell.status != _CRITICAL:
            return change
        if number == spell.opened:
            may_start = change.is_starting and not (spell.text or change.was_present)
            is_early = may_start and spell.is_start and now_utc - spell.began_utc <= START_S
            return replace(change, is_new=spell.is_listed and not is_early, text=spell.text)
        is_end = number == spell.closed and (bool(change.new) or change.is_new)
        return replace(change, is_new=is_end, old=_CRITICAL)

    def critical_s(self, change: Change, since_utc: float, until_utc: float) -> float:
        """Return how long the check of a log entry was critical between two times."""
        return sum(
            max(0.0, min(one.ended_utc, until_utc) - max(one.began_utc, since_utc))
            for one in self.timelines.of_check(place_of(change), change.check_id)
            if one.status == _CRITICAL
        )

    def awaited(self, services: Container[str]) -> set[Spell]:
        """Return the failures that continue because clients still look up these lost `services`."""
        losses = self.successions.last_losses(services)
        return {spell for loss in losses for spell in self._ended_by(loss)}

    def _unresolved(self, place: Place) -> list[Spell]:
        return [one for one in self.timelines.of(place) if one.end is End.UNRESOLVED]

    def _ended_by(self, loss: Loss) -> list[Spell]:
        found = self._unresolved(loss.place)
        return [one for one in found if one.ended_utc >= loss.at_utc - TOGETHER_S]

    # -- writing --------------------------------------------------------------------------------

    def add(self, number: int, change: Change) -> None:
        """Account for a new log entry, or for a correction of a check's latest entry."""
        if change.check_id:
            self._add_status(number, change)
        elif change.what in (ChangeKind.DEREGISTERED, ChangeKind.NODE_LEFT):
            self._add_removal(number, change)
        elif change.is_registration:
            self._add_registration(change)
        elif change.what is ChangeKind.TALLY:
            self._add_inventory(change)
        elif change.what is ChangeKind.AWAY:
            self._add_away(change)

    def forget(self, until_utc: float) -> None:
        """Drop the spells that ended by `until_utc`."""
        timelines = self.timelines
        for place in timelines.places():
            timelines.replace(
                place, (one for one in timelines.of(place) if one.ended_utc > until_utc)
            )
        self.successions.forget(until_utc, timelines.of)
        self.away = [one for one in self.away if one.at_utc > until_utc]
        self._starting = {name: one for name, one in self._starting.items() if timelines.of(one)}
        for place, removal in [*self._removals.items()]:
            if removal.at_utc <= until_utc and not timelines.of(place):
                del self._removals[place]

    def _begin(self, change: Change, status: str, began_utc: float, number: int) -> Spell:
        check_id = change.check_id or _CRASH
        spell = Spell(
            check_id, status, change.service, change.node, change.served_id, began_utc, number
        )
        self.timelines.append(place_of(change), spell)
        return spell

    def _add_status(self, number: int, change: Change) -> None:
        place, service = place_of(change), change.service.lower()
        last = self.timelines.latest(place, change.check_id)
        if last is None and change.old == _CRITICAL:
            # The entry that began this failure has been evicted.
            last = self._begin(change, _CRITICAL, 0.0, 0)
        if last and last.is_open:
            is_same = (last.status, last.service.lower()) == (change.new, service)
            if not is_same or change.count > 1:
                self._close(last, number, change)
        if change.out_s:
            # A merged entry from the file has a total instead of times.
            total = self._begin(change, _CRITICAL, change.first_utc, number)
            total.ended_utc, total.closed = change.first_utc + change.out_s, number
        if change.new not in ("", HealthStatus.PASSING):
            self._open(number, change)
        elif change.new and not is_maintenance(change.check_id):
            self._resolve(place, service)

    def _open(self, number: int, change: Change) -> None:
        """Begin a spell with an entry, or continue the check's latest one."""
        place, service = place_of(change), change.service.lower()
        spell = self.timelines.latest(place, change.check_id)
        if spell and spell.end is End.UNRESOLVED and spell.service.lower() == service:
            if change.new != _CRITICAL or change.old not in ("", _CRITICAL):
                spell.end = End.LEFT  # The instance has returned in working order.
            elif change.at_utc - spell.ended_utc <= START_S:
                spell.ended_utc, spell.closed, spell.end = inf, inf, End.STATUS
                spell.is_start = False
        if spell is None or not spell.is_open:
            spell = self._begin(change, change.new, change.at_utc, number)
        if not change.may_be_starting:
            spell.is_start = False
        elif number == spell.opened:
            spell.is_start = not self.successions.is_unrecovered(place, service)
            self._starting[service] = place
        # What the very first sync finds is no change.
        is_change = bool(self.away) or not change.was_present
        spell.is_listed |= change.is_new or bool(is_change and change.node and change.service_id)
        spell.text, spell.node = spell.text or change.text, change.node or spell.node

    def _close(self, spell: Spell, number: int, change: Change) -> None:
        spell.ended_utc, spell.closed = change.first_utc, number
        if change.was_present:
            spell.end = End.UNSEEN
        elif not change.new:
            spell.end = End.REMOVED
            if removal := self._removals.get(place_of(change)):
                _attribute(spell, removal)
        if self._is_short_start(spell):
            place = place_of(change)
            others = (one for one in self.timelines.of(place) if one is not spell)
            self.timelines.replace(place, others)

    def _is_short_start(self, spell: Spell) -> bool:
        """Return whether a spell was a start that ended in time, as far as this agent saw it."""
        seen_utc = spell.ended_utc
        if self.away and self.away[-1].first_utc < seen_utc <= self.away[-1].at_utc:
            seen_utc = self.away[-1].first_utc
        return spell.is_start and seen_utc - spell.began_utc <= START_S

    def _resolve(self, place: Place, service: str) -> None:
        self.successions.note_healthy(place, service)
        for spell in self._unresolved(place):
            spell.end = End.LEFT

    def _add_away(self, change: Change) -> None:
        """Reclassify the spells that the sync changed, because its entries precede this one."""
        self.away.append(change)
        for place in self.timelines.places():
            spells = self.timelines.of(place)
            for spell in spells:
                spell.is_listed |= bool(place[1]) and spell.began_utc > change.first_utc
            if any(map(self._is_short_start, spells)):
                self.timelines.replace(
                    place, (one for one in spells if not self._is_short_start(one))
                )

    def _add_removal(self, number: int, change: Change) -> None:
        place, removals = place_of(change), self._removals
        while removals and abs(change.at_utc - next(iter(removals.values())).at_utc) > TOGETHER_S:
            removals.popitem(last=False)
        removals.pop(place, None)
        removals[place] = change
        if change.has_failed:
            self._add_loss(number, change)
        elif change.has_answered and change.service_id:
            self._resolve(place, change.service.lower())
        for spell in self.timelines.of(place):
            _attribute(spell, change)

    def _add_loss(self, number: int, change: Change) -> None:
        place, service = place_of(change), change.service.lower()
        if change.has_answered:
            self.successions.note_failed(place, service)
        if change.text.startswith(AFTER_CRASH):
            # No check may have failed. In a history of 1.6.0, checks outlast a crashed instance.
            self._begin(change, _CRITICAL, change.at_utc, number)
            for spell in self.timelines.of(place):
                if spell.is_open and not is_maintenance(spell.check_id):
                    self._close(spell, number, replace(change, new=""))
        # The successor may have been registered first.
        starting = self._starting.get(service, place)
        is_replaced = change.leaves_none and starting != place and self._may_succeed(starting)
        if not (is_replaced and self._succeed(place, starting, change)):
            self.successions.await_successor(
                place, service, at_utc=change.at_utc, leaves_none=change.leaves_none
            )

    def _may_succeed(self, place: Place) -> bool:
        """Return whether an instance is starting, and not kept out of service by maintenance."""
        spells = (*self.timelines.of(place), *self.timelines.of((place[0], "")))
        is_planned = any(one.is_open and is_maintenance(one.check_id) for one in spells)
        return bool(self._starts(place)) and not is_planned

    def _starts(self, place: Place) -> list[Spell]:
        return [one for one in self.timelines.of(place) if one.is_start and one.is_open]

    def _succeed(self, lost: Place, successor: Place, change: Change) -> bool:
        service = change.service.lower()
        is_continued = self.successions.succeed(lost, successor, service, at_utc=change.at_utc)
        for spell in self._starts(successor) if is_continued else ():
            spell.is_start = False
        return is_continued

    def _add_registration(self, change: Change) -> None:
        place, service, at_utc = place_of(change), change.service.lower(), change.at_utc
        continued = [one for one in self._unresolved(place) if at_utc - one.ended_utc <= START_S]
        if loss := self.successions.take_loss(place, service, at_utc=at_utc):
            continued += self._ended_by(loss)
            if change.service_id:
                self._succeed(loss.place, place, change)
        for spell in continued:
            if spell.service.lower() == service:
                spell.ended_utc = at_utc

    def _add_inventory(self, change: Change) -> None:
        service = change.service.lower()
        if change.new and self.successions.is_deserted(service):
            self._add_registration(change)  # This agent has missed the registration itself.
        self.successions.note_inventory(service, is_empty=not change.new)


def _attribute(spell: Spell, removal: Change) -> None:
    """Record that a check was removed with its instance or node, if the two were that close."""
    if spell.end is End.REMOVED and abs(spell.ended_utc - removal.at_utc) <= TOGETHER_S:
        has_failed = removal.has_failed and spell.status == _CRITICAL
        spell.end = End.UNRESOLVED if has_failed else End.LEFT
