"""Derives when each check was not passing. Every duration in the history comes from here. No I/O.

A *failure period* is the time during which a check had one status other than passing. The change
log passes each entry to `FailurePeriods` once, whether it is new or loaded, so periods are not
saved. They belong to a node's ID, a service ID and a service name, and outlast node names and
registrations:

1. A period ends with the check's next status, or with its removal.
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
    InstanceKey,
    instance_key,
)
from svcmesh.catalog.history.successions import Loss, Successions
from svcmesh.catalog.history.timelines import End, FailurePeriod, Timelines
from svcmesh.catalog.records import HealthStatus, is_maintenance

TOGETHER_S: Final = 2.0
"""A check that is removed this close to its instance or node was removed with it."""
_CRASH: Final = "\0crash"
"""In place of a check ID: the instance was deregistered as crashed."""
_CRITICAL: Final = HealthStatus.CRITICAL.value


class FailurePeriods:
    """Turns the entries of the change log, which must be added in order, into failure periods."""

    def __init__(self) -> None:
        self.timelines = Timelines()
        self.successions = Successions()
        self.away: list[Change] = []
        """The entries for this agent's own downtime, oldest first."""
        self._removals: OrderedDict[InstanceKey, Change] = OrderedDict()
        """The latest removals of instances and nodes, whose checks may still follow."""
        self._starting: dict[str, InstanceKey] = {}
        """Each lowercase service's latest instance that began a start."""

    # -- reading --------------------------------------------------------------------------------

    def at(self, number: int, change: Change) -> FailurePeriod | None:
        """Return the latest period that a check's log entry began, continued or ended."""
        for period in reversed(self.timelines.of(instance_key(change))):
            if period.check_id == change.check_id and period.opened <= number:
                return period if number <= period.closed else None
        return None

    def judged(self, number: int, change: Change, *, now_utc: float = inf) -> Change:
        """Return a log entry as lists show it. A period is listed where it begins and ends.

        With `now_utc`, a new instance that has no result yet is listed only after `START_S`.
        """
        if not change.check_id or change.count > 1 or is_maintenance(change.check_id):
            return change
        period = self.at(number, change)
        if period is None:
            return replace(change, is_new=False) if change.may_be_starting else change
        if number == period.closed and period.end is End.REMOVED:
            return replace(change, is_new=True, old=period.status)
        if period.status != _CRITICAL:
            return change
        if number == period.opened:
            may_start = change.is_starting and not (period.text or change.was_present)
            is_early = may_start and period.is_start and now_utc - period.began_utc <= START_S
            return replace(change, is_new=period.is_listed and not is_early, text=period.text)
        is_end = number == period.closed and (bool(change.new) or change.is_new)
        return replace(change, is_new=is_end, old=_CRITICAL)

    def critical_s(self, change: Change, since_utc: float, until_utc: float) -> float:
        """Return how long the check of a log entry was critical between two times."""
        return sum(
            max(0.0, min(one.ended_utc, until_utc) - max(one.began_utc, since_utc))
            for one in self.timelines.of_check(instance_key(change), change.check_id)
            if one.status == _CRITICAL
        )

    def awaited(self, services: Container[str]) -> set[FailurePeriod]:
        """Return the failures that continue because clients still look up these lost `services`."""
        losses = self.successions.last_losses(services)
        return {period for loss in losses for period in self._ended_by(loss)}

    def _unresolved(self, key: InstanceKey) -> list[FailurePeriod]:
        return [one for one in self.timelines.of(key) if one.end is End.UNRESOLVED]

    def _ended_by(self, loss: Loss) -> list[FailurePeriod]:
        found = self._unresolved(loss.key)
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
        """Drop the periods that ended by `until_utc`."""
        timelines = self.timelines
        for key in timelines.instance_keys():
            timelines.replace(key, (one for one in timelines.of(key) if one.ended_utc > until_utc))
        self.successions.forget(until_utc, timelines.of)
        self.away = [one for one in self.away if one.at_utc > until_utc]
        self._starting = {name: one for name, one in self._starting.items() if timelines.of(one)}
        for key, removal in [*self._removals.items()]:
            if removal.at_utc <= until_utc and not timelines.of(key):
                del self._removals[key]

    def _begin(self, change: Change, status: str, began_utc: float, number: int) -> FailurePeriod:
        check_id = change.check_id or _CRASH
        period = FailurePeriod(
            check_id, status, change.service, change.node, change.served_id, began_utc, number
        )
        self.timelines.append(instance_key(change), period)
        return period

    def _add_status(self, number: int, change: Change) -> None:
        key, service = instance_key(change), change.service.lower()
        last = self.timelines.latest(key, change.check_id)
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
        elif change.new and not is_maintenance(change.check_id) and not self._is_failing(key):
            self._resolve(key, service)

    def _is_failing(self, key: InstanceKey) -> bool:
        """Return whether one of an instance's checks is critical, other than for maintenance."""
        return any(
            one.is_open and one.status == _CRITICAL and not is_maintenance(one.check_id)
            for one in self.timelines.of(key)
        )

    def _open(self, number: int, change: Change) -> None:
        """Begin a period with an entry, or continue the check's latest one."""
        key, service = instance_key(change), change.service.lower()
        period = self.timelines.latest(key, change.check_id)
        if period and period.end is End.UNRESOLVED and period.service.lower() == service:
            if change.new != _CRITICAL or change.old not in ("", _CRITICAL):
                period.end = End.LEFT  # The instance has returned in working order.
            elif change.at_utc - period.ended_utc <= START_S:
                period.ended_utc, period.closed, period.end = inf, inf, End.STATUS
                period.is_start = False
        if period is None or not period.is_open:
            period = self._begin(change, change.new, change.at_utc, number)
        if not change.may_be_starting:
            period.is_start = False
        elif number == period.opened:
            period.is_start = not self.successions.is_unrecovered(key, service)
            self._starting[service] = key
        # What the very first sync finds is no change.
        is_change = bool(self.away) or not change.was_present
        period.is_listed |= change.is_new or bool(is_change and change.node and change.service_id)
        period.text, period.node = period.text or change.text, change.node or period.node

    def _close(self, period: FailurePeriod, number: int, change: Change) -> None:
        period.ended_utc, period.closed = change.first_utc, number
        if change.was_present:
            period.end = End.UNSEEN
        elif not change.new:
            period.end = End.REMOVED
            if removal := self._removals.get(instance_key(change)):
                _attribute(period, removal)
        if self._is_short_start(period):
            key = instance_key(change)
            others = (one for one in self.timelines.of(key) if one is not period)
            self.timelines.replace(key, others)

    def _is_short_start(self, period: FailurePeriod) -> bool:
        """Return whether a period was a start that ended in time, as far as this agent saw it."""
        seen_utc = period.ended_utc
        if self.away and self.away[-1].first_utc < seen_utc <= self.away[-1].at_utc:
            seen_utc = self.away[-1].first_utc
        return period.is_start and seen_utc - period.began_utc <= START_S

    def _resolve(self, key: InstanceKey, service: str) -> None:
        self.successions.note_healthy(key, service)
        for period in self._unresolved(key):
            period.end = End.LEFT

    def _add_away(self, change: Change) -> None:
        """Reclassify the periods that the sync changed, because its entries precede this one."""
        self.away.append(change)
        for key in self.timelines.instance_keys():
            periods = self.timelines.of(key)
            for period in periods:
                period.is_listed |= bool(key[1]) and period.began_utc > change.first_utc
            if any(map(self._is_short_start, periods)):
                self.timelines.replace(
                    key, (one for one in periods if not self._is_short_start(one))
                )

    def _add_removal(self, number: int, change: Change) -> None:
        key, removals = instance_key(change), self._removals
        while removals and abs(change.at_utc - next(iter(removals.values())).at_utc) > TOGETHER_S:
            removals.popitem(last=False)
        removals.pop(key, None)
        removals[key] = change
        if change.has_failed:
            self._add_loss(number, change)
        elif change.has_answered and change.service_id:
            self._resolve(key, change.service.lower())
        for period in self.timelines.of(key):
            _attribute(period, change)

    def _add_loss(self, number: int, change: Change) -> None:
        key, service = instance_key(change), change.service.lower()
        if change.has_answered:
            self.successions.note_failed(key, service)
        if change.text.startswith(AFTER_CRASH):
            # No check may have failed. In a history of 1.6.0, checks outlast a crashed instance.
            self._begin(change, _CRITICAL, change.at_utc, number)
            for period in self.timelines.of(key):
                if period.is_open and not is_maintenance(period.check_id):
                    self._close(period, number, replace(change, new=""))
        # The successor may have been registered first.
        starting = self._starting.get(service, key)
        is_replaced = change.leaves_none and starting != key and self._may_succeed(starting)
        if not (is_replaced and self._succeed(key, starting, change)):
            self.successions.await_successor(
                key, service, at_utc=change.at_utc, leaves_none=change.leaves_none
            )

    def _may_succeed(self, key: InstanceKey) -> bool:
        """Return whether an instance is starting, and not kept out of service by maintenance."""
        periods = (*self.timelines.of(key), *self.timelines.of((key[0], "")))
        is_planned = any(one.is_open and is_maintenance(one.check_id) for one in periods)
        return bool(self._starts(key)) and not is_planned

    def _starts(self, key: InstanceKey) -> list[FailurePeriod]:
        return [one for one in self.timelines.of(key) if one.is_start and one.is_open]

    def _succeed(self, lost: InstanceKey, successor: InstanceKey, change: Change) -> bool:
        service = change.service.lower()
        is_continued = self.successions.succeed(lost, successor, service, at_utc=change.at_utc)
        for period in self._starts(successor) if is_continued else ():
            period.is_start = False
        return is_continued

    def _add_registration(self, change: Change) -> None:
        key, service, at_utc = instance_key(change), change.service.lower(), change.at_utc
        continued = [one for one in self._unresolved(key) if at_utc - one.ended_utc <= START_S]
        if loss := self.successions.take_loss(key, service, at_utc=at_utc):
            continued += self._ended_by(loss)
            if change.service_id:
                self._succeed(loss.key, key, change)
        for period in continued:
            if period.service.lower() == service:
                period.ended_utc = at_utc

    def _add_inventory(self, change: Change) -> None:
        service = change.service.lower()
        if change.new and self.successions.is_deserted(service):
            self._add_registration(change)  # This agent has missed the registration itself.
        self.successions.note_inventory(service, is_empty=not change.new)


def _attribute(period: FailurePeriod, removal: Change) -> None:
    """Record that a check was removed with its instance or node, if the two were that close."""
    if period.end is End.REMOVED and abs(period.ended_utc - removal.at_utc) <= TOGETHER_S:
        has_failed = removal.has_failed and period.status == _CRITICAL
        period.end = End.UNRESOLVED if has_failed else End.LEFT
