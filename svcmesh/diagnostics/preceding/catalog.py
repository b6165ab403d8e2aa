"""Selects the changes to services and nodes that preceded a problem. No I/O."""

import re
from collections import defaultdict
from collections.abc import Collection, Generator, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.history.change_log import Change, ChangeKind, ChangeLog
from svcmesh.catalog.history.edits import TAGS, VERSION, Edit, service_values, shorten
from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.maintenance import is_in_maintenance
from svcmesh.catalog.view.rows import CheckRow, NodeRow, ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.preceding.changes import PrecedingChange, Proximity, Window
from svcmesh.diagnostics.problems import Problem, Severity, Subject
from svcmesh.lib.golang.formats import parse_duration
from svcmesh.routing.evaluation import local_services

DETECTION_S_MAX: Final = 3600.0

_DIGITS: Final = re.compile(r"\d+")

_Instance = tuple[str, str]
"""The lowercase node name and the service ID."""
_Edits = tuple[Edit, ...]


class _Step(NamedTuple):
    """A catalog change, with its edits to fields that do not change constantly."""

    change: Change
    edits: _Edits

    @property
    def instance(self) -> _Instance:
        return self.change.node.lower(), self.change.service_id


class CatalogChanges:
    """Finds the readable catalog changes that preceded one problem."""

    def __init__(
        self, view: CatalogView, log: ChangeLog, result_filter: ResultFilter, problem: Problem
    ) -> None:
        """Prepare the search. `problem.since_utc` must not be None."""
        assert problem.since_utc is not None
        self._view, self._log, self._filter, self._problem = view, log, result_filter, problem
        self._failing: dict[_Instance, ServiceRow] = {}
        self._healthy: dict[_Instance, ServiceRow] = {}
        self.window = Window(problem.since_utc)
        """The period that `find` searched."""

    def find(self, dependencies: Collection[str]) -> Generator[None, None, list[PrecedingChange]]:
        """Return the changes to the problem's service or node, its hosts, and `dependencies`.

        `dependencies` are the names of the services that the failing checks mention.
        """
        name = self._problem.name
        if self._problem.subject is Subject.SERVICE:
            yield from self._classify_instances()
            found = yield from self._of_service(name, is_own=True)
            found += self._of_policies(dependencies)
            hosts = list(dict.fromkeys(row.node for row in self._failing.values()))
        else:
            node = self._view.node(name)
            found, hosts = [], [] if node is None else [node]
            for host in hosts:
                self._widen_window(host.node_checks)
        found += yield from self._of_nodes(hosts)
        for dependency in dependencies:
            found += yield from self._of_service(dependency, is_own=False)
        return found

    def _classify_instances(self) -> Generator[None]:
        # A flapping instance may be passing right now.
        named = {(cause.node.lower(), cause.service_id) for cause in self._problem.causes}
        for row in [*filter(self._filter.instances, self._view.service_rows(self._problem.name))]:
            instance, checks = (row.node.key, row.record.id), (*row.checks, *row.node.node_checks)
            failing = [check for check in checks if check.record.status != HealthStatus.PASSING]
            if instance in named or (failing and not is_in_maintenance(row)):
                self._failing[instance] = row
                self._widen_window(failing)
            elif not failing:
                self._healthy[instance] = row
            yield
        if not self._failing or self._problem.severity is Severity.FLAPPING:
            # Current health does not tell which instances are affected.
            self._failing, self._healthy = self._failing | self._healthy, {}

    def _widen_window(self, checks: Sequence[CheckRow]) -> None:
        for check in checks:
            record = check.record
            # An application reports a failure at once, unless it lets the TTL expire.
            is_periodic = record.type != "ttl" or record.output.startswith("TTL expired")
            if record.interval and is_periodic and record.status != HealthStatus.PASSING:
                with suppress(ValueError):
                    interval_s = min(parse_duration(record.interval), DETECTION_S_MAX)
                    if interval_s > self.window.detection_s:
                        self.window = self.window._replace(detection_s=interval_s)

    def _of_service(
        self, name: str, *, is_own: bool
    ) -> Generator[None, None, list[PrecedingChange]]:
        steps: list[_Step] = []
        for history in self._log.of_service(name):
            steps += self._steps(history)
            yield
        # The same values on several nodes are one deployment.
        deployments = defaultdict[_Edits, list[_Step]](list)
        for step in self._pair_replacements(steps):
            deployments[step.edits].append(step)
        found: list[PrecedingChange] = []
        for edits, same in deployments.items():
            # Steps after the window only tell which instances have the change by now.
            if within := [step for step in same if self.window.includes(step.change.at_utc)]:
                change = _combine(within, Proximity.DEPENDENCY)
                if is_own:
                    found += self._relate(change, {step.instance for step in same})
                elif edits[0].field != ChangeKind.REGISTERED:
                    found.append(change)
            yield
        return found

    def _of_policies(self, dependencies: Collection[str]) -> Iterator[PrecedingChange]:
        """Yield the changes to routing policies that are for the service or send traffic to it.

        Those of `dependencies` count too, because they decide which instances the service calls.
        """
        name, datacenter = self._problem.name.lower(), self._view.datacenter.lower()
        for change in self._log.policy_changes:
            if not (change.edits and self.window.includes(change.at_utc)):
                continue
            service, policy = change.service.lower(), self._view.routing.get(change.service_id)
            targets = () if policy is None else local_services(policy, datacenter)
            is_own = name in (service, *targets)
            if (is_own or service in dependencies) and self._filter.change(change):
                proximity = Proximity.SERVICE if is_own else Proximity.DEPENDENCY
                yield PrecedingChange(
                    proximity, change.at_utc, "service", change.service, change.edits[0]
                )

    def _relate(self, change: PrecedingChange, changed: set[_Instance]) -> list[PrecedingChange]:
        """Set the proximity of a service change, given the instances that it `changed`.

        Return the change in a list, or an empty list if it is irrelevant.
        """
        if change.edit.field == ChangeKind.DEREGISTERED:
            is_back = all(one in self._failing or one in self._healthy for one in changed)
            return [] if is_back else [replace(change, proximity=Proximity.SERVICE)]
        if changed.isdisjoint(self._failing):
            return []
        is_distinguishing = changed.issuperset(self._failing) and changed.isdisjoint(self._healthy)
        if is_distinguishing and self._healthy:
            note = self._contrast(change.edit)
            return [replace(change, proximity=Proximity.DISTINGUISHING, note=note)]
        if change.edit.field == ChangeKind.REGISTERED:
            return [replace(change, proximity=Proximity.REGISTRATION)]
        proximity = Proximity.DISTINGUISHING if is_distinguishing else Proximity.INSTANCE
        return [replace(change, proximity=proximity)]

    def _contrast(self, edit: Edit) -> str:
        """Return a note such as `n2 has version 1.0 and is healthy`, to contrast with `edit`.

        Return "" if the healthy instance that is compared has the new value too, or none.
        """
        field = VERSION if edit.field == ChangeKind.REGISTERED else edit.field
        row = self._healthy[min(self._healthy)]
        value = shorten(service_values(row.record).get(field, ""))
        if not value or value == edit.new:
            return ""
        is_shared_node = any(failing.node is row.node for failing in self._failing.values())
        name = row.record.id if is_shared_node else row.node.name
        return f"{name} has {field} {value} and is healthy"

    def _of_nodes(self, nodes: Sequence[NodeRow]) -> Generator[None, None, list[PrecedingChange]]:
        same = defaultdict[_Edits, list[_Step]](list)
        for node in nodes:
            for step in self._steps(self._log.of_node(node.owner)):
                if self.window.includes(step.change.at_utc):
                    same[step.edits].append(step)
            yield
        return [_combine(steps, Proximity.HOST) for steps in same.values()]

    def _steps(self, history: Sequence[Change]) -> Iterator[_Step]:
        """Yield the readable changes in one instance's or node's `history` since the window began.

        Edits to fields that change constantly (`Window.is_volatile`) are omitted.
        """
        if not history or history[-1].at_utc < self.window.since_utc:
            return
        # Most histories have a single entry, and one service can have thousands of them.
        volatile = self._volatile(history) if len(history) > 1 else ()
        for change in history:
            if change.at_utc >= self.window.since_utc and self._filter.change(change):
                edits = _edits_of(change)
                if volatile:
                    edits = tuple(edit for edit in edits if _identity(edit) not in volatile)
                if edits:
                    yield _Step(change, edits)

    def _volatile(self, history: Sequence[Change]) -> set[object]:
        """Return the `_identity` of each field that changes constantly in `history`."""
        times = defaultdict[object, list[float]](list)
        for change in history:
            for edit in _edits_of(change):
                times[_identity(edit)].append(change.at_utc)
        return {value for value, times_utc in times.items() if self.window.is_volatile(times_utc)}

    def _pair_replacements(self, steps: list[_Step]) -> list[_Step]:
        """Turn instances that replaced others of a different version into version changes.

        Schedulers such as Nomad deploy by registering new instance IDs.
        """
        removed = [
            step.change
            for step in steps
            if step.change.what is ChangeKind.DEREGISTERED
            and self.window.includes(step.change.at_utc)
        ]
        old = max(removed, key=lambda change: change.at_utc).old if removed else ""
        paired = [
            step._replace(edits=(Edit(VERSION, old, step.change.new),))
            if old
            and step.edits[0].field == ChangeKind.REGISTERED
            and step.change.new not in ("", old)
            else step
            for step in steps
        ]
        if paired == steps:
            return steps
        return [step for step in paired if step.edits[0] != (ChangeKind.DEREGISTERED, old, "")]


def _edits_of(change: Change) -> _Edits:
    """Return the field edits of a catalog change. A registration or deregistration is one edit."""
    if change.edits:
        return change.edits
    match change.what:
        case ChangeKind.REGISTERED | ChangeKind.DEREGISTERED:
            return (Edit(change.what.value, change.old, change.new),)
        case ChangeKind.REDEFINED if change.old != change.new:
            return (Edit(VERSION, change.old, change.new),)  # logged by an earlier release
        case ChangeKind.REDEFINED:
            return (Edit(change.what.value, "", ""),)
        case _:
            return ()


def _identity(edit: Edit) -> object:
    """Return a key that is equal for edits of the same field, to count how often it changes.

    Edits of tags are keyed by the tags that differ, ignoring digits.
    """
    if edit.field != TAGS:
        return edit.field
    differing = set(edit.old.split(", ")).symmetric_difference(edit.new.split(", "))
    return frozenset(_DIGITS.sub("", tag) for tag in differing if tag)


def _combine(steps: Sequence[_Step], proximity: Proximity) -> PrecedingChange:
    last, (first, *others) = max(steps, key=lambda step: step.change.at_utc)
    return PrecedingChange(
        proximity,
        last.at_utc,
        "service" if last.service else "node",
        last.service or last.node,
        first,
        tuple(others),
        tuple(sorted({step.change.node for step in steps})),
    )
