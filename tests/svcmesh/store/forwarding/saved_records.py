"""A snapshot with external records."""

from io import BytesIO

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import (
    Body,
    CheckRecord,
    HealthStatus,
    Kind,
    NodeRecord,
    QueryRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.raft.types import LogIndex, Membership, ServerId, SnapshotMeta, Term
from svcmesh.store.forwarding import external_records
from svcmesh.store.forwarding.archive import write_archive
from svcmesh.store.state.machine import StoreState

META = SnapshotMeta(LogIndex(7), Term(3), Membership((ServerId("s1"),)))
QUERY = QueryRecord(id="00000000-0000-4000-8000-00000000000a", name="q", claim=5, service="legacy")
NODE = NodeRecord("mainframe", "10.0.0.9", "dc1")
SERVICE = ServiceRecord("legacy", "legacy", port=99)
CHECK = CheckRecord("c", "c", HealthStatus.CRITICAL, service_id="legacy")
SAVED: dict[RecordKey, Body] = {
    RecordKey("", Kind.QUERY, QUERY.id): QUERY,
    RecordKey("mainframe", Kind.NODE, ""): NODE,
    RecordKey("mainframe", Kind.SERVICE, "legacy"): SERVICE,
    RecordKey("mainframe", Kind.CHECK, "c"): CHECK,
}


def new_catalog(number=1):
    node = LocalNode(
        f"n{number}", f"00000000-0000-4000-8000-00000000000{number}", "dc1", 1, 1, False
    )
    return Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)


def saved_file(state: StoreState) -> BytesIO:
    file = BytesIO()
    more = {external_records.HEAD_KEY: [[*key, encode_body(one)] for key, one in SAVED.items()]}
    write_archive(file, META, state.freeze(more), now_ms=1)
    file.seek(0)
    return file
