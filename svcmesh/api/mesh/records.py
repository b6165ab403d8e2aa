"""What endpoints about the mesh's records share. They run where the leader is."""

from collections.abc import Callable, Iterable
from typing import Final

from svcmesh.api.common.authorization import Permission
from svcmesh.api.common.consistent import read_records
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.leader import at_leader, kept_by_primary
from svcmesh.api.components import Call, Handler
from svcmesh.errors import SvcmeshError
from svcmesh.mesh.records import CertificateAuthority, Key, Record, key_of
from svcmesh.mesh.serving import NotEnabledError
from svcmesh.mesh.table import MeshTable
from svcmesh.net.http.messages import ApiError

CHANGED: Final = "Somebody else goes on changing this: try again"


def leader_routes(endpoints: Endpoints, asked: Permission) -> Callable[[str, str, Handler], None]:
    """Add endpoints of records by method, path and handler: what writes goes to the primary."""

    def add(method: str, path: str, handler: Handler) -> None:
        answer = handler if method == "GET" else kept_by_primary(handler)
        endpoints.add(method, path, at_leader(answer), asked, DcForwarding.ANY)

    return add


async def authority_of(call: Call) -> CertificateAuthority:
    """Who signs; made by a server, if this is the first question.

    Raises:
        ApiError: 500: there is none.
    """
    mesh = call.parts.mesh
    if not mesh.is_enabled:
        raise ApiError(500, str(NotEnabledError()))
    if (found := mesh.known.table.authority) is not None:
        return found
    if mesh.offer is None:
        raise ApiError(500, "the servers have no certificate authority: is connect.enabled there?")
    try:
        return await mesh.offer.authority()
    except SvcmeshError as error:
        raise ApiError(500, f"the certificate authority cannot be made: {error}") from error


async def read(call: Call) -> MeshTable:
    """All records; a blocking query waits for a change of any.

    Raises:
        ApiError: Nobody leads, or the request's parameters.
    """
    store = call.parts.mesh.store
    assert store is not None
    return await read_records(call, store.read)


async def write(
    call: Call, written: Iterable[Record], gone: Iterable[Key], seen: Iterable[Key], at: MeshTable
) -> bool:
    """Write and delete, unless one of the records that were `seen` is another by now.

    Raises:
        ApiError: It was refused.
    """
    store = call.parts.mesh.store
    assert store is not None
    expected = [(key, 0 if (one := at.get(key)) is None else one.modify_index) for key in seen]
    return await store.change(written, gone, expected)


async def put(call: Call, table: MeshTable, record: Record, gone: Iterable[Key] = ()) -> None:
    """Write a record over the one that is in `table`.

    Raises:
        ApiError: It was refused, or somebody else was faster.
    """
    if not await write(call, [record], gone, [key_of(record), *gone], table):
        raise ApiError(500, CHANGED)
