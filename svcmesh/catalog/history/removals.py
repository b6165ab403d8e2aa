"""Decides whether an instance had failed when it was removed from a service or tag. No I/O.

The instance's own agent states that in the tombstone. The first matching row applies:

| evidence                                             | conclusion                     |
|------------------------------------------------------|--------------------------------|
| a stated failure                                     | failed                         |
| the instance was in maintenance                      | withdrawn                      |
| a stated request, from a host that was not cut off   | withdrawn                      |
| a tag check decides the tag that was lost            | failed                         |
| a critical check, or an interrupted node             | failed                         |
| the tombstone was purged                             | failed, for an unknown reason  |
| none of these                                        | withdrawn                      |

No reason is stated for external instances, changed tags, leaves and restarts.
"""

from collections.abc import Container
from itertools import islice
from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.history.change_entries import (
    AFTER_CRASH,
    Change,
    ChangeKind,
    Delay,
    Subject,
    node_key,
)
from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.history.departures import CriticalChecks
from svcmesh.catalog.history.interruptions import ON_TIME
from svcmesh.catalog.records import CONTAINER_CHECK_PREFIX, HealthStatus, is_maintenance
from svcmesh.catalog.replica.changes import Owner, RecordChanged
from svcmesh.catalog.view.rows import SERF_CHECK_ID
from svcmesh.catalog.view.sidecars import served_id
from svcmesh.catalog.view.tag_checks import tag_results
from svcmesh.catalog.view.view import CatalogView

DETAIL_CHARS_MAX: Final = 200
OTHERS_MAX: Final = 64
"""If this many instances of a service are critical, the rest are not examined."""


class Removals:
    """Adds the reason and the delay to the change log entries of instances."""

    def __init__(self, log: ChangeLog, view: CatalogView, critical: CriticalChecks) -> None:
        self._log, self._view, self._critical = log, view, critical
        self.arrival = ON_TIME
        """Describes the changes that are being logged. The caller sets it."""

    def own_failure(self, service_id: str, crash: str, *, now_utc: float) -> str:
        """Return how a local instance that is about to be removed has failed, or ""."""
        self._critical.expire(now_utc=now_utc)
        node = self._view.local_node_id
        node_row = self._view.node(self._view.node_name(node))
        row = node_row.services.get(service_id) if node_row else None
        served = served_id(row.record, node_row) if row else ""
        if self._critical.maintenance(node, service_id, served):
            return ""
        if crash:
            return f"{AFTER_CRASH} {_detail(crash)}"
        critical = self._critical.of(node, service_id)
        state = node_row.checks.get(CONTAINER_CHECK_PREFIX + service_id) if node_row else None
        if state is not None and not state.record.output:
            # Docker has not reported since a reboot, so the check has seen no failure.
            critical = [one for one in critical if one != state.record.id]
        failing = next(filter(is_probe, critical), None)
        return "" if failing is None else f"while check {_detail(failing)} was critical"

    def delay(self, node: str) -> Delay:
        """Return how late a change of `node` may be, judging only by how it arrived."""
        is_cut_off = node in self.arrival.interrupted or self._is_down(node)
        return Delay.OUT_OF_CONTACT if is_cut_off else self.arrival.delay

    def explain(self, entry: Change, removal: RecordChanged) -> Change:
        """Complete the entry of a deregistration, preferring the reason in its tombstone."""
        node, inferred = node_key(removal.owner), self.infer(entry, removal.owner)
        # A broadcast with a stated request was sent after its node had returned.
        was_missed = node in self.arrival.interrupted and self.arrival.delay > Delay.NONE
        if removal.failure:
            return replace(inferred, has_failed=True, text=removal.failure, maintenance_utc=None)
        if removal.failure == "" and not (was_missed or self._is_down(node)):
            return replace(inferred, has_failed=False, text="", delay=self.arrival.delay)
        if not removal.is_purged:
            return inferred
        if inferred.maintenance_utc is None:
            text = "for an unknown reason, while this agent was out of contact"
            inferred = replace(inferred, has_failed=True, text=text)
        return replace(inferred, delay=Delay.OUT_OF_CONTACT)

    def infer(self, entry: Change, owner: Owner, *, ignored: Container[Subject] = ()) -> Change:
        """Complete an instance's entry from its critical checks, except the `ignored` ones."""
        node = node_key(owner)
        entry = replace(entry, has_failed=False, delay=max(entry.delay, self.delay(node)))
        if entry.what is ChangeKind.DEREGISTERED:
            entry = replace(entry, leaves_none=self._has_no_healthy_instance(entry.service))
        is_interrupted = node in self.arrival.interrupted
        if node not in self._critical and not is_interrupted:
            return entry
        since_utc = self.maintenance_utc(owner, entry.service_id, entry.served_id)
        if since_utc is not None:
            return replace(entry, maintenance_utc=since_utc)
        critical = self._critical.of(node, entry.service_id)
        failing = [one for one in critical if (node, "c", one) not in ignored]
        if is_interrupted and not (failing or entry.text):
            entry = replace(entry, text="while its agent was unreachable or had crashed")
        return replace(entry, has_failed=bool(failing) or is_interrupted)

    def explain_lost_tags(self, entry: Change, owner: Owner, ignored: Container[Subject]) -> Change:
        """Complete the entry of an instance that has lost tags. See `infer` for `ignored`."""
        entry = self.infer(entry, owner, ignored=ignored)
        node = self._view.node(entry.node)
        row = node.services.get(entry.service_id) if node else None
        # The check may still read "on", because its record can arrive after the instance's.
        if row and entry.maintenance_utc is None and tag_results(row, entry.lost_tags):
            return replace(entry, has_failed=True)
        return entry

    def maintenance_utc(self, owner: Owner, service_id: str, served: str) -> float | None:
        """Return since when an instance or its node is in maintenance, or None if it is not."""
        maintenance = self._critical.maintenance(node_key(owner), service_id, served)
        return self._log.maintenance_since(owner, maintenance) if maintenance else None

    def _has_no_healthy_instance(self, service: str) -> bool:
        rows = islice(self._view.service_rows(service), OTHERS_MAX)
        checks = (row.all_checks() for row in rows)
        return all(any(one.record.status == HealthStatus.CRITICAL for one in of) for of in checks)

    def _is_down(self, node: str) -> bool:
        return node in self._critical and SERF_CHECK_ID in self._critical.own(node, "")


def is_probe(check_id: str) -> bool:
    """Return whether a check tests its instance, instead of reporting maintenance."""
    return not is_maintenance(check_id)


def _detail(text: str) -> str:
    """Shorten `text` and make it valid UTF-8, because peers would otherwise reject the page."""
    return text[:DETAIL_CHARS_MAX].encode(errors="replace").decode()
