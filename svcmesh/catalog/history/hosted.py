"""Remembers which instances were on a host when it failed or recovered. No I/O.

An instance shares its host's failures, but may have no entry in the change log: it can predate the
log, and be removed while this agent is down. These records are saved with the log's entries. They
are not part of the log, so that the failure of many hosts does not evict it.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from svcmesh.catalog.history.change_entries import Change, ChangeKind, InstanceKey, instance_key
from svcmesh.catalog.records import HealthStatus, is_maintenance
from svcmesh.catalog.view.rows import NodeRow
from svcmesh.lib.loop.bounded_dict import BoundedDict

HOSTED_MAX: Final = 1000
"""Number of instances retained. Those whose hosts failed or recovered last are kept."""


class Hosted:
    """One `ChangeKind.HOSTED` record for each instance."""

    def __init__(self) -> None:
        self._records: BoundedDict[tuple[InstanceKey, str], Change] = BoundedDict(HOSTED_MAX)

    def records(self) -> list[Change]:
        return [*self._records.values()]

    def times(self, key: InstanceKey, service: str) -> tuple[float, ...]:
        """Return when an instance was first and last found on its host, or () if it never was."""
        found = self._records.get((key, service))
        return (found.first_utc, found.at_utc) if found else ()

    def add(self, record: Change) -> None:
        self._records[instance_key(record), record.service] = record

    def note(
        self, changes: Iterable[Change], node_of: Callable[[Change], NodeRow | None]
    ) -> list[Change]:
        """Record the instances of the hosts that fail or recover in `changes`.

        Return the new records.
        """
        latest = {instance_key(one): one for one in changes if _fails_or_recovers_host(one)}
        records = (
            self._record(change, row.record.name, row.record.id)
            for change in latest.values()
            if (node := node_of(change))
            for row in node.services.values()
        )
        found = [*islice(records, HOSTED_MAX)]
        for record in found:
            self.add(record)
        return found

    def _record(self, change: Change, service: str, service_id: str) -> Change:
        known = self.times((instance_key(change)[0], service_id), service)
        return Change(
            change.at_utc,
            ChangeKind.HOSTED,
            change.node,
            change.node_id,
            service,
            service_id,
            began_utc=min(known, default=change.at_utc),
        )


def _fails_or_recovers_host(change: Change) -> bool:
    is_of_host = bool(change.check_id) and not change.service_id
    is_critical = HealthStatus.CRITICAL in (change.old, change.new)
    return is_of_host and is_critical and not is_maintenance(change.check_id)
