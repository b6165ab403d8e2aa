"""Chooses the checks of external instances that are also sent ahead of their place in a backlog.

A backlog is sent in sequence order, and an update moves a record to its end. Receivers show each
page of external records at once, so an instance could look healthy for as long as its check waits.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from svcmesh.catalog.records import CheckRecord, ServiceRecord
from svcmesh.catalog.replica.budget.urgent import severity
from svcmesh.catalog.replica.entries import Entry, RecordKey
from svcmesh.catalog.replica.messages import Page

WHOLE_NODE: Final = ""
"""The service ID of a node check."""


class EarlyChecks:
    """The status changes in one log that have not been packed into pages.

    `find(key)` returns the record's current entry in that log, if any.
    """

    def __init__(self, find: Callable[[RecordKey], Entry | None]) -> None:
        self._find = find
        self._new_or_worse: defaultdict[str, dict[str, set[RecordKey]]] = defaultdict(dict)
        """The checks that were added or got worse, by node and service ID."""
        self._recovered: dict[RecordKey, str] = {}
        """The service ID of each failing check that got better or was removed."""

    def note_write(self, entry: Entry, old: Entry | None) -> None:
        before, after = None if old is None else old.body, entry.body
        if isinstance(before, CheckRecord) and severity(entry) < severity(old):
            self._recovered[entry.key] = before.service_id
        if not isinstance(after, CheckRecord):
            return
        is_known = isinstance(before, CheckRecord) and before.service_id == after.service_id
        if not is_known or severity(entry) > severity(old):
            self._new_or_worse[entry.key.node].setdefault(after.service_id, set()).add(entry.key)

    def take(self, page: Page) -> list[Entry]:
        """Remove and return the later checks that must be sent before `page`, the worst first."""
        checks = self._needed_by(page.entries, page.through)
        return sorted(checks, key=lambda check: (-severity(check), check.seq))

    def clear(self) -> None:
        self._new_or_worse.clear()
        self._recovered.clear()

    def _needed_by(self, entries: Iterable[Entry], through: int) -> Iterator[Entry]:
        """Yield the checks after `through` of the instances that `entries` can add to answers."""
        for entry in entries:
            is_instance = isinstance(entry.body, ServiceRecord)
            service_id = entry.key.id if is_instance else self._recovered.get(entry.key)
            if service_id is None:
                continue
            found = map(self._find, self._pop(entry.key.node, service_id))
            checks = [one for one in found if one and one.body and one.seq > through]
            yield from checks
            # One of them may be a node check that has recovered, which affects other instances.
            yield from self._needed_by(checks, through)

    def _pop(self, node: str, service_id: str) -> list[RecordKey]:
        by_service = self._new_or_worse.get(node, {})
        service_ids = list(by_service) if service_id == WHOLE_NODE else [WHOLE_NODE, service_id]
        return [key for one in service_ids for key in by_service.pop(one, ())]
