"""Helpers for the endpoints that read and write service mesh records on the leader."""

from collections.abc import Callable, Iterable
from typing import Final

from svcmesh.api.common.authorization import Permission
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.leader import at_leader, at_mesh_primary
from svcmesh.api.common.store_reads import read_records
from svcmesh.api.components import Call, Handler
from svcmesh.errors import SvcmeshError
from svcmesh.mesh.records import CertificateAuthority, Key, Record, key_of
from svcmesh.mesh.serving import NotEnabledError
from svcmesh.mesh.table import MeshTable
from svcmesh.net.http.messages import ApiError

CHANGED: Final = "The record was modified concurrently: try again"


def leader_routes(
    endpoints: Endpoints, permission: Permission
) -> Callable[[str, str, Handler], None]:
    """Return a function that adds leader routes, with writes sent to the primary datacenter."""

    def add(method: str, path: str, handler: Handler) -> None:
        answer = handler if method == "GET" else at_mesh_primary(handler)
        endpoints.add(method, path, at_leader(answer), permission, DcForwarding.ANY)

    return add


async def authority_of(call: Call) -> CertificateAuthority:
    """Return the service mesh CA. A server creates it on first use.

    Raises:
        ApiError: 500 if the mesh is disabled, or the CA is missing and cannot be created.
    """
    mesh = call.components.mesh
    if not mesh.is_enabled:
        raise ApiError(500, str(NotEnabledError()))
    if (found := mesh.known.table.authority) is not None:
        return found
    if mesh.offer is None:
        text = "the servers have no certificate authority: check their connect.enabled setting"
        raise ApiError(500, text)
    try:
        return await mesh.offer.authority()
    except SvcmeshError as error:
        raise ApiError(500, f"cannot create the certificate authority: {error}") from error


async def read(call: Call) -> MeshTable:
    """Return all service mesh records. A blocking query waits until any of them changes.

    Raises:
        ApiError: There is no leader, or the query parameters are invalid.
    """
    store = call.components.mesh.store
    assert store is not None
    return await read_records(call, store.read)


async def write(
    call: Call,
    written: Iterable[Record],
    deleted: Iterable[Key],
    guarded: Iterable[Key],
    table: MeshTable,
) -> bool:
    """Write and delete mesh records atomically, and return True on success.

    Return False and change nothing if a `guarded` record has changed since `table` was read.

    Raises:
        ApiError: The write was rejected.
    """
    store = call.components.mesh.store
    assert store is not None
    expected = [
        (key, 0 if (record := table.get(key)) is None else record.modify_index) for key in guarded
    ]
    return await store.change(written, deleted, expected)


async def put(call: Call, table: MeshTable, record: Record, deleted: Iterable[Key] = ()) -> None:
    """Write a mesh record and delete the `deleted` keys, with check-and-set against `table`.

    Raises:
        ApiError: The write was rejected, or a record was modified concurrently.
    """
    if not await write(call, [record], deleted, [key_of(record), *deleted], table):
        raise ApiError(500, CHANGED)
