"""Decides how to restore the external records: from the journal alone, or also from the snapshot.

A journal that is known to be current is *installed* as the new server's own. Its records keep their
timestamps and versions, so the server merges with the clients like a host that was switched off.

Any other journal is *imported* over the snapshot's records, because those may be newer. All records
are then written again, which also brings back those whose tombstones the clients have purged.
"""

import re
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from msgspec import Struct

from svcmesh.catalog.external.set_aside import replay_copy_untrusted
from svcmesh.catalog.records import Body, Kind, QueryRecord
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.catalog.replica.external.hlc import COUNTER_BITS
from svcmesh.catalog.replica.external.journal_format import Transaction
from svcmesh.lib.files import STATE_FILE, read_limited
from svcmesh.store.forwarding.archive import SnapshotArchive

from .errors import UnusableFileError

_SNAPSHOT_ID: Final = re.compile(r"\d+-\d+-(\d{1,18})")
"""The term, the index, and the Unix time in milliseconds."""


class SavedRecords(Struct, frozen=True, kw_only=True):
    """The external records in a snapshot."""

    bodies: Mapping[RecordKey, Body]
    cluster_id: str
    """The cluster that saved them. Empty if the snapshot does not record it."""
    saved_ms: int | None
    """The Unix time of the snapshot. None if the snapshot does not record it."""


class CopiedJournal(Struct, frozen=True, kw_only=True):
    """The checked file of `-records`, and how it compares with the snapshot."""

    content: bytes
    is_current: bool
    has_records: bool
    """Whether it has any record or tombstone."""
    lacks: list[str]
    """A description of each record that only the snapshot has."""


def read_records_untrusted(archive: SnapshotArchive) -> SavedRecords:
    """Return the external records in a snapshot.

    Raises:
        ArchiveError: They are malformed.
    """
    named = _SNAPSHOT_ID.fullmatch(archive.meta.id)
    return SavedRecords(
        bodies=archive.external_records() or {},
        cluster_id=archive.meta.cluster_id,
        saved_ms=int(named[1]) if named else None,
    )


def read_journal(path: str, saved: SavedRecords, *, datacenter: str) -> CopiedJournal:
    """Verify a copy of a journal, and compare it with the snapshot's records.

    Raises:
        SvcmeshError: The file is damaged, or is from another cluster or datacenter.
        OSError: The file cannot be read.
    """
    content = read_limited(path, STATE_FILE)
    # Reading a damaged journal creates a file beside it.
    with TemporaryDirectory() as directory:
        copy = Path(directory, "journal")
        copy.write_bytes(content)
        journal = replay_copy_untrusted(copy, datacenter=datacenter)
    # An agent would silently discard an incomplete last line, as after a crash.
    if not content.endswith(b"\n"):
        raise UnusableFileError("it is truncated. Copy it again, or from another client")
    is_same_cluster = saved.cluster_id in journal.cluster_ids
    if saved.cluster_id and journal.cluster_ids and not is_same_cluster:
        raise UnusableFileError(
            "it is from another cluster than the snapshot. If an earlier recovery replaced one "
            "with the other, omit -records, and run svcmesh catalog import with this file before "
            "you connect the clients"
        )
    # Either these were deleted and their tombstones purged, or they are newer than the journal.
    lacking = {key: body for key, body in saved.bodies.items() if key not in journal.rows}
    return CopiedJournal(
        content=content,
        is_current=is_same_cluster and (not lacking or _has_write_after(journal, saved.saved_ms)),
        has_records=bool(journal.rows),
        lacks=_describe_all(lacking),
    )


def _has_write_after(journal: Transaction, wall_ms: int | None) -> bool:
    rows = filter(None, journal.rows.values())
    return wall_ms is not None and any(row.clock >> COUNTER_BITS > wall_ms for row in rows)


def _describe_all(records: Mapping[RecordKey, Body]) -> list[str]:
    """Describe `records`, but not the services and checks of a node that is among them."""
    nodes = {key.node for key in records if key.kind == Kind.NODE}
    return sorted(
        _describe(key, body)
        for key, body in records.items()
        if key.kind == Kind.NODE or key.node not in nodes
    )


def _describe(key: RecordKey, body: Body) -> str:
    if isinstance(body, QueryRecord):
        return f"prepared query {body.name or body.id}"
    if key.kind == Kind.ROUTING:
        return f"routing policy {key.id}"
    if key.kind == Kind.NODE:
        return f"node {key.node}"
    return f"{'check' if key.kind == Kind.CHECK else 'service'} {key.id} on {key.node}"
