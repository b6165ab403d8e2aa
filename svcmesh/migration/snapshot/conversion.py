"""A whole snapshot of Consul's becomes one of ours, or is refused with all that is in the way."""

import tempfile
from collections.abc import Callable, Collection, Iterable
from importlib import import_module
from typing import Any, Final

import msgpack
from msgspec.structs import replace

from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.errors import DecodeError
from svcmesh.migration.snapshot.builder import (
    NODES,
    PEERS,
    SKIPPABLE,
    TENANTS,
    UNKNOWN,
    RecordReader,
    StateBuilder,
    UnsupportedRecordError,
)
from svcmesh.migration.snapshot.kinds import HEADER, SKIPPED, TAKEN, WITHOUT_PLACE, RecordType
from svcmesh.migration.snapshot.stream import RawRecord, read_untrusted
from svcmesh.net.rpc.packing import pack
from svcmesh.store.forwarding import external_records
from svcmesh.store.forwarding.archive import ArchiveError, SnapshotArchive
from svcmesh.store.state.acl_component import pack_access
from svcmesh.store.state.cluster_version import ACCESS_KEY, MESH_KEY, RAW_NAMES_KEY
from svcmesh.store.state.mesh_component import pack_mesh
from svcmesh.store.state.snapshot import FORMAT

TENANTS_OF: Final = {
    b"Namespace": "namespace",
    b"Partition": "partition",
    b"SourceNS": "namespace",
    b"DestinationNS": "namespace",
}
"""Fields that say of which tenant a record is, and the last two an intention."""
OWNERS: Final = frozenset({*TENANTS_OF, b"PeerName"})
"""Those that say whose it is; most have none of them."""
NO_TENANT: Final = (None, b"", b"default", b"*")
MISSHAPEN: Final = (
    ValueError, TypeError, LookupError, AttributeError, RecursionError, OverflowError,
    msgpack.UnpackException,
)  # fmt: skip
"""What comes of reading a record of another shape than Consul gives it."""


def convert_untrusted(
    given: SnapshotArchive,
    skipped: Collection[str] = (),
    agents: Collection[str] | None = None,
    *,
    note: Callable[[str], None] = lambda _: None,
) -> SnapshotArchive:
    """Read a snapshot of Consul's as one of ours.

    Args:
        given: The snapshot.
        skipped: Kinds of records to leave out.
        agents: As `StateBuilder` has it.
        note: Told what will not be as it was, in sentences.

    Raises:
        ArchiveError: It cannot be read, or has what cannot be restored.
        OSError: The disk refuses.
    """
    if unknown := sorted(set(skipped).difference(SKIPPABLE)):
        raise ArchiveError(f"cannot skip {unknown[0]!r:.60}: expected {', '.join(SKIPPABLE)}")
    keys = tempfile.TemporaryFile()  # noqa: SIM115  # closed with what is returned
    try:
        into = StateBuilder(keys, skipped, agents)
        index = max(given.meta.index, collect_untrusted(read_untrusted(given.file()), into))
        head = pack(state_head(into, index))
    except MISSHAPEN as error:
        keys.close()
        raise _unreadable(_misshapen("a record", error)) from error
    except BaseException:
        keys.close()
        raise
    for one in into.notes:
        note(one)
    meta = replace(given.meta, index=index, size_bytes=len(head) + keys.tell(), is_ours=True)
    return SnapshotArchive(meta, keys, head=head)


def collect_untrusted(records: Iterable[RawRecord], into: StateBuilder) -> int:
    """Give every record to its reader; the index of the state, 0 without its header.

    Raises:
        ArchiveError: One cannot be read, or has no counterpart.
    """
    try:
        index = _collect(records, into)
    except DecodeError as error:
        raise _unreadable(error) from error
    if len(into.external) > ReplicaConfig().external_records_max:
        into.refuse(
            UnsupportedRecordError(NODES, "there are more nodes, services and checks than allowed")
        )
    if (problem := into.problem()) is not None:
        raise ArchiveError(f"the snapshot cannot be restored as it is: {problem}")
    return index


def _collect(records: Iterable[RawRecord], into: StateBuilder) -> int:
    index, readers = 0, dict[str, RecordReader]()
    for record in records:
        kind = record.type
        try:
            if kind in TAKEN:
                _check_owner(record)
                name, _ = TAKEN[kind]
                if name not in readers:
                    readers[name] = import_module(f"svcmesh.migration.snapshot.{name}").Reader(into)
                readers[name].take(record)
            elif kind == HEADER:
                index = int(record.value[b"LastIndex"])
            elif kind not in SKIPPED and kind not in WITHOUT_PLACE:
                what = f"a record of type {kind}, which this release does not know"
                raise UnsupportedRecordError(UNKNOWN, what)
        except UnsupportedRecordError as error:
            into.refuse(error)
        except MISSHAPEN as error:
            raise _misshapen(f"a record of type {kind}", error) from error
    for name in dict.fromkeys(module for module, _ in TAKEN.values()):
        try:
            if name in readers:
                readers[name].finish()
        except MISSHAPEN as error:
            raise _misshapen(name, error) from error
    return index


def _unreadable(error: DecodeError) -> ArchiveError:
    return ArchiveError(f"failed to read snapshot file: {error}")


def _misshapen(what: str, error: Exception) -> DecodeError:
    text = f"{what} has another shape: {type(error).__name__}"
    return DecodeError("consul-state", text)


def _check_owner(record: RawRecord) -> None:
    """Refuse what belongs to a tenant of Consul Enterprise, or to another cluster."""
    value = record.value
    if record.type == RecordType.CONFIG_ENTRY:  # wrapped: its reader looks inside
        return
    parts = [value]
    if record.type == RecordType.NODE:
        parts += filter(None, (value.get(b"Service"), value.get(b"Check")))
    for part in parts:
        if OWNERS.isdisjoint(part):
            continue
        for field, what in TENANTS_OF.items():
            if part.get(field) not in NO_TENANT:
                tenant = part[field].decode("utf-8", "replace")
                raise UnsupportedRecordError(TENANTS, f"a record of the {what} {tenant!r:.60}")
        if part.get(b"PeerName"):
            peer = part[b"PeerName"].decode("utf-8", "replace")
            raise UnsupportedRecordError(
                PEERS, f"a record that was imported from the peer {peer!r:.60}"
            )


def state_head(into: StateBuilder, index: int) -> dict[str, Any]:
    """As a state of ours begins."""
    head = {
        "format": FORMAT,
        "index": index,
        "key_index": index,
        "history_floor": index,
        "forgotten_index": index,
        "sequences": {},
        "session_index": index,
        "sessions": into.sessions,
        "delays": {},
        "autopilot": into.autopilot,
        "autopilot_index": into.autopilot_index,
        "restoring": None,
        external_records.HEAD_KEY: [
            [*key, encode_body(body)] for key, body in into.external.items()
        ],
    }
    if into.has_raw_names:
        head[RAW_NAMES_KEY] = True
    if into.access:
        head[ACCESS_KEY] = pack_access(
            into.access, index=index, bootstrap_index=into.bootstrap_index
        )
    if into.mesh:
        head[MESH_KEY] = pack_mesh(into.mesh, index=index)
    return head
