"""Tells the other agents that an instance is deregistered because it crashed, or just failed.

Release 1.5.0 ignores the reason in a tombstone, which can also replace a critical result that has
not reached a peer yet. So the agent publishes an extra critical check, and keeps it for a while
after the instance is gone. No lookup returns a check without its instance, but every agent's change
history records it.
"""

import asyncio
from contextlib import suppress
from typing import Final

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import CRASH_PREFIX, CheckRecord, HealthStatus, Kind, ServiceRecord
from svcmesh.catalog.replica.errors import CatalogFullError, RecordTooLargeError
from svcmesh.catalog.view.departures import FAILURE_REPORT

KEEP_S: Final = 30.0
"""Long enough for anti-entropy to repair a lost broadcast."""
REASON_CHARS_MAX: Final = 200


class CrashReports:
    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._timers: dict[str, asyncio.TimerHandle] = {}
        """The removal of each published report, by service ID."""

    def publish(self, service: ServiceRecord, reason: str, *, is_crash: bool) -> None:
        """Report a crash of `service`, or a failing check. Call this before deregistering it."""
        self.retract(service.id)
        check = CheckRecord(
            CRASH_PREFIX + service.id,
            "Crash" if is_crash else FAILURE_REPORT,
            HealthStatus.CRITICAL,
            output=reason[:REASON_CHARS_MAX],
            service_id=service.id,
            service_name=service.name,
        )
        # The deregistration matters more than its reason.
        with suppress(CatalogFullError, RecordTooLargeError):
            self._catalog.put_own(check)
            loop = asyncio.get_running_loop()
            self._timers[service.id] = loop.call_later(KEEP_S, self.retract, service.id)

    def retract(self, service_id: str) -> None:
        """Remove an instance's report, if any. It would make a successor with that ID critical."""
        if (timer := self._timers.pop(service_id, None)) is not None:
            timer.cancel()
            self._catalog.delete_own(Kind.CHECK, CRASH_PREFIX + service_id)

    def close(self) -> None:
        for timer in self._timers.values():
            timer.cancel()
