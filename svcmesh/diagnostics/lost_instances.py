"""Finds the instances that a name without an answer selects, or last selected. No I/O.

`routing/absence.py` decides whether the name has an outage. These instances supply its causes and
start.
"""

from collections.abc import Generator, Iterable, Sequence

from msgspec import Struct

from dnsserver.names import CONNECT
from svcmesh.catalog.history.change_log import Change, ChangeKind, ChangeLog
from svcmesh.catalog.history.departures import TOGETHER_S
from svcmesh.catalog.history.edits import TAGS, shorten
from svcmesh.catalog.tag_checks import TagResult
from svcmesh.catalog.view.maintenance import is_in_maintenance
from svcmesh.catalog.view.rows import CheckRow, ServiceRow
from svcmesh.catalog.view.tag_checks import tag_results
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.detectors.services import known_since
from svcmesh.queries.selection import Selection
from svcmesh.routing.selectors import Selector
from svcmesh.services.definitions.mesh import SIDECAR


class Departed(Struct, frozen=True):
    """An instance that a name no longer selects, because it was deregistered or has changed."""

    change: Change
    selection: Selection
    row: ServiceRow | None
    """The instance, if it is still registered."""

    @property
    def failed_tag_check(self) -> TagResult | None:
        """The result of the check that keeps a required tag off, outside maintenance."""
        if self.row is None or is_in_maintenance(self.row):
            return None
        results = tag_results(self.row, self.selection.tags)
        return next((result for result in results if not result.is_on), None)


class LostInstances(Struct, frozen=True):
    failing: Sequence[tuple[CheckRow, ServiceRow]] = ()
    """The checks that exclude the name's instances, or that failed as an instance left the name."""
    departed: Sequence[Departed] = ()
    """The last instances that left the name, newest first. Empty if another one failed later."""

    @property
    def is_tag_off(self) -> bool:
        """Whether the last instance lacks the name's tag, although it is not in maintenance."""
        return bool(self.departed and self.departed[0].failed_tag_check)


def selection_of(selector: Selector, *, only_passing: bool) -> Selection:
    """Express a service's name or a routing target as the criteria of a prepared query."""
    required = [selector.tag] if selector.tag else []
    excluded = [f"!{tag}" for tag in selector.without if tag]
    return Selection(selector.service, only_passing, tags=(*required, *excluded))


def find_lost_instances(
    view: CatalogView, log: ChangeLog, selections: Iterable[Selection]
) -> Generator[None, None, LostInstances]:
    """Return the failed and former instances of a name that has these `selections`."""
    failing: list[tuple[CheckRow, ServiceRow]] = []
    departed: list[Departed] = []
    for selection in dict.fromkeys(selections):
        for row in [*view.service_rows(selection.service)]:
            yield
            if not selection.mismatch(row):
                failing += _failing_checks(row, selection)
        # The history lacks a deregistered instance's metadata, so it may never have been selected.
        if not (failing and (selection.service_meta or selection.node_meta)):
            departed += yield from _departed(view, log, selection)
    failed_utc = max((_since_utc(log, check) for check, _ in failing), default=0.0)
    departed = _last_together([one for one in departed if one.change.at_utc > failed_utc])
    if departed and (last := departed[0]).row is not None:
        # A former primary that fails much later fails as a replica.
        failing += [
            (check, row)
            for check, row in _failing_checks(last.row, last.selection)
            if _since_utc(log, check) <= last.change.at_utc + TOGETHER_S
        ]
    return LostInstances([*dict.fromkeys(failing)], departed)


def _failing_checks(row: ServiceRow, selection: Selection) -> list[tuple[CheckRow, ServiceRow]]:
    """Return the failing checks of an instance outside maintenance, or else those of its node."""
    checks = [] if is_in_maintenance(row) else selection.excluding_checks(row)
    own = [check for check in checks if check.record.service_id]
    return [(check, row) for check in own or checks]


def _since_utc(log: ChangeLog, check: CheckRow) -> float:
    """Return when a check began to fail, or 0 if that was before the history."""
    return known_since(check.record, next(log.of(check.node.owner, check.record.id), None)) or 0.0


def _last_together(departed: Iterable[Departed]) -> list[Departed]:
    """Return the last instance to leave, and those that were deregistered just before it.

    An instance that only lost a tag before then had handed its role over.
    """
    newest_first = sorted(departed, key=lambda one: one.change.at_utc, reverse=True)
    return newest_first[:1] + [
        one
        for one in newest_first[1:]
        if one.row is None and newest_first[0].change.at_utc - one.change.at_utc <= TOGETHER_S
    ]


def _departed(
    view: CatalogView, log: ChangeLog, selection: Selection
) -> Generator[None, None, list[Departed]]:
    service = selection.service.removeprefix(CONNECT)
    names = [service] if service == selection.service else [service, service + SIDECAR]
    found = []
    for changes in (changes for name in names for changes in log.of_service(name)):
        yield
        change = next((one for one in reversed(changes) if _has_left(one, selection)), None)
        if change is None:
            continue
        node = view.node(change.node)
        row = node.services.get(change.service_id) if node else None
        if row is None or row.record.name.lower() not in names:
            found.append(Departed(change, selection, None))
        elif selection.mismatch(row):
            found.append(Departed(change, selection, row))
    return found


def _has_left(change: Change, selection: Selection) -> bool:
    """Return whether a change took an instance out of `selection`, as far as the history shows."""
    required = {tag for tag in selection.tags if not tag.startswith("!")}
    excluded = {tag[1:] for tag in selection.tags if tag.startswith("!")}
    lost = {tag.lower() for tag in change.lost_tags}
    if change.what is ChangeKind.DEREGISTERED:
        return required <= lost and not excluded & lost
    if change.what is not ChangeKind.REDEFINED:
        return False
    metadata = {(f"meta {key}", shorten(value)) for key, value in selection.service_meta}
    for field, old, new in change.edits:
        added = {*new.lower().split(", ")} - {*old.lower().split(", ")}
        if (field == TAGS and excluded & added) or (field, old) in metadata:
            return True
    return bool(required & lost)
