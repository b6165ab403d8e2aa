"""Sessions, by the same ids. How much of a TTL is left is not in the file: it begins anew."""

from svcmesh.migration.snapshot.builder import StateBuilder
from svcmesh.migration.snapshot.stream import RawRecord, texts
from svcmesh.store.state.records import Session


class Reader:
    """Takes sessions."""

    def __init__(self, into: StateBuilder) -> None:
        self._sessions = into.sessions

    def take(self, record: RawRecord) -> None:
        """Take a session."""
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
            # Before Consul 1.7 they stood here.
            tuple(one.get("Checks") or ()),
        )
        self._sessions.append(session.pack())

    def finish(self) -> None:
        """Nothing is left to do."""
