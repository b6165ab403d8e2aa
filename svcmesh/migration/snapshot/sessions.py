"""Converts sessions, keeping their IDs. TTLs restart, as snapshots omit the remaining time."""

from svcmesh.migration.snapshot.builder import StateBuilder
from svcmesh.migration.snapshot.stream import RawRecord, texts
from svcmesh.store.state.records import Session


class Reader:
    def __init__(self, into: StateBuilder) -> None:
        self._sessions = into.sessions

    def take(self, record: RawRecord) -> None:
        one = texts(record.value)
        of_services = one.get("ServiceChecks") or ()
        session = Session(
            one["ID"],
            one["Name"],
            one["Node"],
            tuple(one.get("NodeChecks") or ()),
            tuple((check["ID"], check.get("Namespace") or "") for check in of_services),
            one["LockDelay"],
            one["Behavior"] or "release",
            one["TTL"],
            one["CreateIndex"],
            one["ModifyIndex"],
            # Before Consul 1.7, checks were stored in this field.
            tuple(one.get("Checks") or ()),
        )
        self._sessions.append(session.pack())

    def finish(self) -> None:
        """Do nothing, because `add` completes the conversion."""
