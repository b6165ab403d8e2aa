"""The history of node, service and health changes that this agent observed. No I/O.

`change_tracker.py` writes the entries. They serve both the history of a check and the list of
recent changes. Frequent changes to one subject are merged. `svcmesh/diagnostics/history/` persists
the log.
"""

from collections import deque
from collections.abc import Generator, Iterable, Iterator
from itertools import islice, takewhile
from math import inf
from typing import Final

from msgspec.structs import replace

from dnsserver.names import CONNECT
from svcmesh.catalog.history.change_entries import (
    HOUR_S,
    Change,
    ChangeKind,
    Delay,
    InstanceKey,
    Subject,
    can_merge,
    merged,
    subject_at,
    subject_of,
)
from svcmesh.catalog.history.departures import Departure, Departures, latest
from svcmesh.catalog.history.failure_periods import FailurePeriods
from svcmesh.catalog.history.flapping import FlapDetector
from svcmesh.catalog.history.hosted import Hosted
from svcmesh.catalog.records import (
    HealthStatus,
)
from svcmesh.catalog.replica.changes import (
    Owner,
)

__all__ = ["CHANGES_MAX", "DETAILED", "REPLICATION_S", "SPARE", "Change", "ChangeKind", "ChangeLog"]

CHANGES_MAX: Final = 20_000
"""Number of entries retained, which uses 10 to 15 MB."""
SPARE: Final = 1000
"""Extra entries allowed, so that eviction can be done in batches."""

DETAILED: Final = 10
"""Number of recent changes retained individually per check, node or instance.

Older ones are merged into one entry per hour, so that a flapping check cannot evict everything
else.
"""

POLICY_CHANGES_MAX: Final = 500
"""Number of recent routing policy changes that are searched for those that preceded a problem."""
REPLICATION_S: Final = 5.0
"""How much the delays with which two changes reach this agent are expected to differ at most."""


class ChangeLog:
    """Recent catalog changes, oldest first, limited to `CHANGES_MAX + SPARE` entries."""

    def __init__(self, *, started_utc: float) -> None:
        self.started_utc = started_utc
        """When this run of the agent started."""
        self._changes: dict[int, Change] = {}
        self.last_number = 0
        """The number of the latest entry; 0 if none has been added."""
        self._forgotten_utc = 0.0
        """The time of the latest evicted entry."""
        self._by_subject: dict[Subject, list[int]] = {}
        self._by_service: dict[str, dict[Subject, None]] = {}
        """The instances that have entries, by lowercase service name."""
        self._departures = Departures()
        self.policy_changes: deque[Change] = deque(maxlen=POLICY_CHANGES_MAX)
        """The latest changes to routing policies, oldest first."""
        self._busy: set[Subject] = set()
        """Subjects with enough entries for `settle` to merge."""
        self.unsteady = FlapDetector()
        """Tracks which checks are flapping."""
        self.failure_periods = FailurePeriods()
        self.hosted = Hosted()
        self._swept_utc = 0.0
        """Until when `failure_periods` have been forgotten."""
        self.began_utc = started_utc
        """When the earliest run whose changes are in the log started."""
        self.gap_began_utc = 0.0
        """When this agent last stopped or was cut off, or 0. A sync brings only later changes."""

    def __len__(self) -> int:
        return len(self._changes)

    # -- reading --------------------------------------------------------------------------------

    @property
    def since_utc(self) -> float:
        """The Unix time since which the history has every change that this run observed."""
        return max(self.started_utc, self._forgotten_utc)

    @property
    def whole_since_utc(self) -> float:
        """The Unix time since which the change history is complete, except for agent downtime."""
        return max(self.began_utc, self._forgotten_utc)

    @property
    def is_continued(self) -> bool:
        """Whether the change history includes an earlier run of the agent."""
        return self.began_utc < self.started_utc

    def latest(self, *, now_utc: float = inf) -> Iterator[Change]:
        """Iterate over the reportable changes, newest first. The log may change meanwhile.

        `FailurePeriods.judged` describes `now_utc`.
        """
        entries = zip([*reversed(self._changes)], [*reversed(self._changes.values())], strict=True)
        judged = (self.failure_periods.judged(*entry, now_utc=now_utc) for entry in entries)
        return (change for change in judged if change.is_new)

    def of(self, owner: Owner, check_id: str) -> Iterator[Change]:
        """Iterate over the changes of one check since it was registered, newest first."""
        found = self._by_subject.get(subject_at(owner, "c", check_id), ())
        changes = (self._changes[number] for number in reversed(found))
        return takewhile(lambda change: change.new, changes)

    def of_service(self, name: str) -> Iterator[list[Change]]:
        """Yield, for each current or former instance of a service, its changes, oldest first.

        These are registrations, redefinitions and deregistrations, but not health changes.
        """
        name = name.lower()
        for subject in [*self._by_service.get(name, ())]:
            found = (self._changes[number] for number in self._by_subject.get(subject, ()))
            yield [change for change in found if change.service.lower() == name]

    def of_instance(self, key: InstanceKey, service: str) -> list[Change]:
        """Return one instance's part of `of_service`."""
        numbers = self._by_subject.get((key[0], "s", key[1]), ())
        found = (self._changes[number] for number in numbers)
        return [change for change in found if change.service.lower() == service.lower()]

    def departures(self, name: str) -> Generator[None, None, list[Change]]:
        """Return the deregistration of each former instance of a service, newest first."""
        found: list[Change] = []
        for changes in self.of_service(name):
            found += [last for last in changes[-1:] if last.what is ChangeKind.DEREGISTERED]
            yield
        return sorted(found, key=lambda change: change.at_utc, reverse=True)

    def last_tally(self, name: str) -> Change | None:
        """Return a service's latest inventory entry, which also covers this agent's downtime."""
        return self.last(("", "t", name.lower()))

    def spelling_of(self, name: str) -> str:
        """Return a service's name as it was registered, or "" if the history does not have it."""
        known = next(self.of_service(name), None)
        change = known[-1] if known else self.last_tally(name)
        return "" if change is None else change.service

    def has_lost_tag(self, service: str, tag: str) -> bool:
        """Return whether an instance of a service lost a tag, or was deregistered with it."""
        return self._departures.has_any(service, tag)

    def failed_services(self) -> list[str]:
        """Return the services whose last removed instance had failed, in lowercase."""
        return self._departures.failed_services()

    def departure(self, service: str, tag: str | None) -> Departure | None:
        """Return when and why instances last left a name, or None if this agent did not see it."""
        # A mesh name loses its answer with the service's instances, or with their sidecars.
        names = service, service.removeprefix(CONNECT)
        return latest(self._departures.of(name, tag) for name in names)

    def maintenance_since(self, owner: Owner, check_ids: Iterable[str]) -> float:
        """Return when the first of a node's maintenance checks began, or 0 if that is unknown.

        For one that began unobserved, this is the earliest possible time, so that it cannot pass
        for more recent than a failure.
        """

        def began_utc(check_id: str) -> float:
            # If a node leaves, the removal of its checks can precede that of its instances.
            for entry in self.of(owner, check_id):
                if entry.new == HealthStatus.CRITICAL:
                    return (entry.maintenance_utc or 0.0) if entry.was_present else entry.at_utc
            return 0.0

        return min(map(began_utc, check_ids))

    def has_answered(self, owner: Owner, service_id: str, *, maintenance_utc: float) -> bool:
        """Return whether an instance was registered before its maintenance began.

        Otherwise no lookup has returned it, as after the restart of a host in maintenance.
        """
        numbers = self._by_subject.get(subject_at(owner, "s", service_id), [])
        return self._has_answered(self._registration(numbers), maintenance_utc)

    def _has_answered(self, registered: int, maintenance_utc: float | None) -> bool:
        if maintenance_utc is None or not registered:
            return True
        return maintenance_utc > self._changes[registered].at_utc + REPLICATION_S

    def _registration(self, numbers: list[int]) -> int:
        """Return which of an instance's entries `numbers` last registered it, or 0 if none did."""
        for number in reversed(numbers):
            if self._changes[number].what is ChangeKind.REGISTERED:
                return number
        return 0

    def is_starting(self, owner: Owner, check_ids: Iterable[str]) -> bool:
        """Return whether one of an instance's checks has been critical since its registration."""
        entries = (self.last(subject_at(owner, "c", check_id)) for check_id in check_ids)
        return any(entry and entry.is_starting for entry in entries)

    def has_gap(self, service: str) -> bool:
        """Return whether a service has changed while this agent was down or out of sync."""
        return service.lower() in self._departures.gaps

    def policy_written_utc(self, name: str) -> float:
        """Return when a name's routing policy was last written or deleted, or 0 if unknown."""
        entry = self.last(("", "r", name))
        return 0.0 if entry is None else entry.at_utc

    def last_crash(self, owner: Owner, service_id: str) -> Change | None:
        """Return an instance's deregistration after a failure, if it was just registered again."""
        numbers = self._by_subject.get(subject_at(owner, "s", service_id), [])
        removal = self._changes[numbers[-2]] if len(numbers) > 1 else None
        is_crash = removal and removal.what is ChangeKind.DEREGISTERED and removal.has_failed
        return removal if is_crash else None

    def query_written_utc(self, query_id: str) -> float:
        """Return when a prepared query was last written, or 0 if unknown."""
        entry = self.last(("", "q", query_id.partition("-")[0]))
        return 0.0 if entry is None else entry.at_utc

    def last(self, subject: Subject) -> Change | None:
        """Return a subject's latest entry, or None if it has none."""
        numbers = self._by_subject.get(subject)
        return self._changes[numbers[-1]] if numbers else None

    def of_node(self, owner: Owner) -> list[Change]:
        """Return a node's own changes, without those of its health, oldest first."""
        found = self._by_subject.get(subject_at(owner, "n", ""), ())
        return [self._changes[number] for number in found]

    def not_passing(self) -> list[Change]:
        """Return the last change of each check that is not passing, including `serfHealth`."""
        found = (self._changes[numbers[-1]] for numbers in self._by_subject.values())
        return [one for one in found if one.check_id and one.new not in ("", HealthStatus.PASSING)]

    def between(self, since_utc: float, until_utc: float) -> list[Change]:
        """Return the changes in an inclusive time range, oldest first."""
        return [change for _, change in self.numbered(since_utc, until_utc)]

    def numbered(self, since_utc: float, until_utc: float) -> list[tuple[int, Change]]:
        """Return the same as `between`, with each change's number."""
        found = takewhile(lambda item: item[1].at_utc >= since_utc, reversed(self._changes.items()))
        return [item for item in found if item[1].at_utc <= until_utc][::-1]

    def after(self, number: int) -> list[tuple[int, Change]]:
        """Return (number, change) for the entries added after entry `number`, oldest first."""
        found = takewhile(lambda item: item[0] > number, reversed(self._changes.items()))
        return list(found)[::-1]

    # -- writing --------------------------------------------------------------------------------

    def add(self, change: Change) -> None:
        """Append an entry to the change history, evicting the oldest entries if it is full."""
        self.last_number += 1
        self._changes[self.last_number] = change
        subject = subject_of(change)
        numbers = self._by_subject.setdefault(subject, [])
        self.failure_periods.add(self.last_number, change)
        numbers.append(self.last_number)
        if subject[1] == "s":
            self._by_service.setdefault(change.service.lower(), {})[subject] = None
            self._note_departure(numbers)
        if change.what is ChangeKind.TALLY and change.was_present:
            self.note_gap(change.service)
        if change.what is ChangeKind.ROUTING:
            self.policy_changes.append(change)
        if len(numbers) > DETAILED + 1:
            self._busy.add(subject)
        # The entry itself says this, so that it also holds for the history of an earlier run.
        is_planned = bool(change.new) and change.maintenance_utc is not None
        if change.check_id and not (change.was_present or is_planned):
            self.unsteady.note(
                (change.node_id, "" if change.node_id else change.node.lower(), change.check_id),
                change.old, change.new, change.text, now_utc=change.at_utc,
            )  # fmt: skip
        if len(self._changes) > CHANGES_MAX + SPARE:
            self._evict(list(islice(self._changes, SPARE)))

    def note_gap(self, service: str) -> None:
        """Record that a service has changed while this agent was down or out of sync."""
        for name in service, CONNECT + service:
            self._departures.gaps[name.lower()] = self.last_number

    def correct_last(self, subject: Subject, change: Change) -> None:
        """Replace a subject's latest entry with a corrected one."""
        number = self._by_subject[subject][-1]
        self._changes[number] = change
        if change.check_id:
            self.failure_periods.add(number, change)

    def correct_departure(self, subject: Subject, change: Change) -> None:
        """Replace an instance's latest entry with one that gives another reason for its removal."""
        self.correct_last(subject, change)
        self._note_departure(self._by_subject[subject])

    def note_isolation(self, *, since_utc: float) -> None:
        """Record that this agent was cut off at `since_utc`, and mark later departures as late."""
        self.gap_began_utc = since_utc
        for change in self.between(since_utc, inf):
            if change.has_failed is not None and self.last(subject := subject_of(change)) is change:
                self.correct_departure(subject, replace(change, delay=Delay.OUT_OF_CONTACT))

    def _note_departure(self, numbers: list[int]) -> None:
        """Record which names an instance left with the last of its entries `numbers`, if any."""
        change = self._changes[numbers[-1]]
        is_removed = change.what is ChangeKind.DEREGISTERED
        if not (is_removed or change.lost_tags):
            return
        # Earlier releases gave a reason for every removal that may have followed a failure.
        has_failed = is_removed and bool(change.text)
        departure = Departure(
            change.at_utc if change.maintenance_utc is None else change.maintenance_utc,
            has_failed if change.has_failed is None else change.has_failed,
            seen_utc=change.at_utc,
            delay=change.delay,
        )
        registered = self._registration(numbers)
        if change.delay and registered and self._changes[registered].delay < Delay.OUT_OF_CONTACT:
            departure = replace(departure, registered_utc=self._changes[registered].at_utc)
        has_answered = self._has_answered(registered, change.maintenance_utc)
        names: list[tuple[str, str | None]] = [(change.service, tag) for tag in change.lost_tags]
        if is_removed:
            names.append((change.service, None))
        if change.stands_for:
            names.append((CONNECT + change.stands_for, None))
        for name in names:
            earlier = None if has_answered else self._departures.of(*name)
            if earlier and earlier.has_failed:
                continue
            self._departures.note(*name, departure, number=numbers[-1], registered=registered)

    def settle(self, *, through: int, now_utc: float, age_s_max: float) -> None:
        """Compact the change history, and evict entries older than `age_s_max`.

        For a check, node or instance that changes often, older entries numbered up to `through` are
        merged into one per hour. The latest entry of a check that is still failing is not evicted.
        """
        for subject in self._busy:
            self._merge_hourly(subject, through)
        self._busy.clear()
        oldest_utc = now_utc - age_s_max
        old = takewhile(lambda item: item[1].at_utc < oldest_utc, self._changes.items())
        self._evict(
            [number for number, change in old if not self._is_ongoing_failure(number, change)]
        )

    def _is_ongoing_failure(self, number: int, change: Change) -> bool:
        """Return whether this is the latest change of a failing check, which never expires."""
        return (
            bool(change.check_id)
            and change.new not in ("", HealthStatus.PASSING)
            and self._by_subject[subject_of(change)][-1] == number
        )

    def _evict(self, numbers: list[int]) -> None:
        for number in numbers:
            change = self._changes.pop(number)
            self._forgotten_utc = max(self._forgotten_utc, change.at_utc)
            subject = subject_of(change)
            remaining = self._by_subject[subject]
            remaining.remove(number)
            if not remaining:
                del self._by_subject[subject]
            if subject[1] == "s":
                self._unindex(change.service.lower(), subject)
        if len(numbers) >= SPARE or self._forgotten_utc > self._swept_utc + HOUR_S:
            self._swept_utc = self._forgotten_utc
            self.failure_periods.forget(self._forgotten_utc)

    def _unindex(self, service: str, subject: Subject) -> None:
        """Remove an instance from its service's index, unless it still has entries there."""
        numbers = self._by_subject.get(subject, ())
        if all(self._changes[number].service.lower() != service for number in numbers):
            del self._by_service[service][subject]
            if not self._by_service[service]:
                del self._by_service[service]

    def _merge_hourly(self, subject: Subject, through: int) -> None:
        numbers = self._by_subject.get(subject, [])
        retained: list[int] = []
        for number in numbers[:-DETAILED]:
            change = self._changes[number]
            before = self._changes[retained[-1]] if retained else None
            if before is not None and number <= through and can_merge(before, change):
                critical_s = self.failure_periods.critical_s(
                    change, before.at_utc, change.first_utc
                )
                both = merged(before, change, critical_s)
                pair = (retained[-1], before), (number, change)
                is_new = any(self.failure_periods.judged(*entry).is_new for entry in pair)
                del self._changes[retained.pop()]
                self._changes[number] = replace(both, is_new=is_new)
            retained.append(number)
        numbers[:-DETAILED] = retained
