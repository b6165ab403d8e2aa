"""Writes local services and checks to the catalog, so that no limit hides a failing check.

Requests are checked against the limits first (`catalog/admission.py`). Maintenance mode,
configuration files and restored registrations are not, so they can reach the number of records that
other agents store for one node. Checks then take precedence over services, because an instance
that is published without one of its checks could get traffic that it should not.
"""

import logging
from collections import OrderedDict
from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import CheckRecord, Kind, ServiceRecord, unnumbered
from svcmesh.catalog.replica.errors import CatalogFullError, RecordTooLargeError
from svcmesh.services.definitions.checks import published_check_id

logger = logging.getLogger("agent.checks")

SHORT_CHARS: Final = 1024
"""The length to which a check's notes and output are cut if its record is too large."""

LocalRecord = ServiceRecord | CheckRecord


class LocalPublisher:
    """Publishes records, and keeps those that do not fit until there is room.

    Invariant: a service is not published while one of its checks, or a node check, is waiting.
    """

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self.failed: dict[tuple[Kind, str], str] = {}
        """Why a service or check is missing from the catalog, by record kind and ID."""
        self._services: dict[str, ServiceRecord] = {}
        """The published services, oldest first."""
        self._waiting: OrderedDict[tuple[Kind, str], LocalRecord] = OrderedDict()
        """The records that did not fit, with all checks before all services."""

    def put(self, record: LocalRecord) -> None:
        self.publish_waiting()
        try:
            self._write(record)
        except CatalogFullError as error:
            self._wait(record, error)
            if isinstance(record, CheckRecord):
                self._make_room(record, error)

    def delete(self, kind: Kind, record_id: str, *, crash: str = "") -> None:
        """Delete a record. Call `publish_waiting` afterward, to use its room."""
        self._catalog.delete_own(kind, _published_id(kind, record_id), crash=crash)
        self._forget((kind, record_id))
        if kind is Kind.SERVICE:
            self._services.pop(record_id, None)

    def publish_waiting(self) -> None:
        """Publish as many of the waiting records as fit."""
        while self._waiting:
            try:
                self._write(next(iter(self._waiting.values())))
            except CatalogFullError:
                return

    def _make_room(self, check: CheckRecord, error: CatalogFullError) -> None:
        """Publish a check in place of its service, or a node check in place of the newest one."""
        service = self._services.get(check.service_id or next(reversed(self._services), ""))
        if service is not None:
            self.delete(Kind.SERVICE, service.id)
            self._wait(service, error)
            self.publish_waiting()

    def _write(self, record: LocalRecord) -> None:
        key = _key(record)
        try:
            self._catalog.put_own(replace(record, id=_published_id(*key)))
        except RecordTooLargeError as error:
            if (short := _shortened(record)) != record:
                self._write(short)
            else:
                self._waiting.pop(key, None)
                self._report(key, error)
            return
        self._forget(key)
        if isinstance(record, ServiceRecord):
            self._services[record.id] = record

    def _wait(self, record: LocalRecord, error: CatalogFullError) -> None:
        key = _key(record)
        self._waiting[key] = record
        self._waiting.move_to_end(key, last=isinstance(record, ServiceRecord))
        self._report(key, error)

    def _report(self, key: tuple[Kind, str], error: Exception) -> None:
        if key not in self.failed:
            logger.error("cannot publish %s %s: %s", key[0].name.lower(), key[1], error)
        self.failed[key] = f"is not published, {error}"

    def _forget(self, key: tuple[Kind, str]) -> None:
        self.failed.pop(key, None)
        self._waiting.pop(key, None)


def _key(record: LocalRecord) -> tuple[Kind, str]:
    return Kind.CHECK if isinstance(record, CheckRecord) else Kind.SERVICE, record.id


def _published_id(kind: Kind, record_id: str) -> str:
    return published_check_id(record_id) if kind is Kind.CHECK else record_id


def _shortened(record: LocalRecord) -> LocalRecord:
    """Return a record without the parts that were added to its definition."""
    if isinstance(record, ServiceRecord):
        return unnumbered(record)
    # The copy of its service's tags can fill a check's record alone.
    notes, output = record.notes[:SHORT_CHARS], record.output[:SHORT_CHARS]
    return replace(record, service_tags=(), notes=notes, output=output)
