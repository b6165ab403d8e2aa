"""Reads, builds and converts Consul snapshots."""

from collections.abc import Collection
from io import BytesIO
from pathlib import Path
from typing import Any

import msgpack

from svcmesh.mesh.records import CertificateAuthority
from svcmesh.migration.snapshot.conversion import convert_untrusted
from svcmesh.store.forwarding.archive import ArchiveMeta, SnapshotArchive, read_archive_untrusted
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.mesh_component import MeshComponent

SAMPLES = Path(__file__).parent / "samples"
INDEXES = {"CreateIndex": 7, "ModifyIndex": 8}
TOKEN: dict[str, Any] = {
    "AccessorID": "AAAAAAAA-0000-4000-8000-000000000001",
    "SecretID": "s1",
    "Description": "",
    "Policies": None,
    "Roles": None,
    "ServiceIdentities": None,
    "Local": False,
    "AuthMethod": "",
    "CreateTime": None,
    "ExpirationTime": None,
    **INDEXES,
}


def sample(name: str) -> SnapshotArchive:
    with (SAMPLES / f"{name}.snap").open("rb") as file:
        return read_archive_untrusted(file)


def build_snapshot(*records: tuple[int, dict[str, Any]], end: bytes = b"") -> SnapshotArchive:
    """Build a snapshot from `records`, as a later Consul version might write it."""
    state = msgpack.packb({"LastIndex": 9}, use_bin_type=False)
    for kind, value in records:
        state += bytes([kind]) + msgpack.packb(value, use_bin_type=False)
    file = BytesIO(state + end)
    return SnapshotArchive(ArchiveMeta("id", 9, 1, 1, len(state), is_svcmesh=False), file)


def restored(given: SnapshotArchive, skipped: Collection[str] = ()) -> StoreState:
    with given, convert_untrusted(given, skipped) as converted:
        store = StoreState()
        store.restore(store.load(converted.state()))
        return store


def imported(given: SnapshotArchive) -> CertificateAuthority:
    authority = restored(given).part(MeshComponent).table.authority
    assert authority is not None
    return authority
