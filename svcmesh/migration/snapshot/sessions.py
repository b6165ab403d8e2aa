"""Converts sessions, keeping their IDs. TTLs restart, as snapshots omit the remaining time."""

from svcmesh.migration.snapshot.builder import StateBuilder
from svcmesh.migration.snapshot.stream import RawRecord, decode_strings
from svcmesh.store.state.records import Session


class SessionReader:
    def __init__(self, builder: StateBuilder) -> None:
        self._sessions = builder.sessions

    def add(self, record: RawRecord) -> None:
        fields = decode_strings(record.value)
        of_services = fields.get("ServiceChecks") or ()
        session = Session(
            fields["ID"],
            fields["Name"],
            fields["Node"],
            tuple(fields.get("NodeChecks") or ()),
            tuple((check["ID"], check.get("Namespace") or "") for check in of_services),
            fields["LockDelay"],
            fields["Behavior"] or "release",
            fields["TTL"],
            fields["CreateIndex"],
            fields["ModifyIndex"],
            # Before Consul 1.7, checks were stored in this field.
            tuple(fields.get("Checks") or ()),
        )
        self._sessions.append(session.pack())

    def finish(self) -> None:
        """Do nothing, because `add` completes the conversion."""
