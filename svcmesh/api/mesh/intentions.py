"""`/v1/connect/intentions...`: intentions, which allow or deny connections between services."""

import time
from functools import partial
from typing import Any, Final
from uuid import uuid4

from msgspec.structs import replace

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.denials import strict
from svcmesh.api.common.authorization import authorizer_of, require, result_filter_of
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.parameters import all_of, row_filter
from svcmesh.api.common.permissions import checked_by_handler
from svcmesh.api.common.store_reads import uuid_problem
from svcmesh.api.components import Call
from svcmesh.api.mesh import records
from svcmesh.api.mesh.agent import with_mesh_replica
from svcmesh.lib.filters.schema import Number, Schema, Text, ValueMap
from svcmesh.lib.golang.formats import format_rfc3339_ns
from svcmesh.lib.golang.json_fields import JsonFields
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.mesh.entries import source_removal
from svcmesh.mesh.records import Intention, key_of
from svcmesh.mesh.table import MeshTable
from svcmesh.net.http.bodies import read_fields
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.services.definitions.config_entries import ALL, check_intention, require_default_tenant

PATH: Final = "/v1/connect/intentions"
FAILED: Final = "Bad request: Failed to decode request body"

_FILTERED: Final[Schema] = {
    "ID": Text(lambda intention: intention.id),
    "Description": Text(lambda intention: intention.description),
    "SourceName": Text(lambda intention: intention.source),
    "DestinationName": Text(lambda intention: intention.destination),
    "SourceNS": Text(lambda _: "default"),
    "DestinationNS": Text(lambda _: "default"),
    "SourceType": Text(lambda _: "consul"),
    "Action": Text(lambda intention: intention.action),
    "Precedence": Number(lambda intention: intention.precedence),
    "Meta": ValueMap(lambda intention: intention.meta, Text()),
}


def add_routes(endpoints: Endpoints) -> None:
    permission = checked_by_handler(Resource.INTENTION)

    add_at_leader = records.leader_routes(endpoints, permission)
    add_at_leader("GET", PATH, list_)
    add_at_leader("POST", PATH, create)
    add_at_leader("GET", f"{PATH}/", get)
    add_at_leader("PUT", f"{PATH}/", update)
    add_at_leader("DELETE", f"{PATH}/", delete)
    add_at_leader("GET", f"{PATH}/exact", get_exact)
    add_at_leader("PUT", f"{PATH}/exact", put_exact)
    add_at_leader("DELETE", f"{PATH}/exact", delete_exact)
    for name, handler in (("match", match), ("check", check)):
        read = records.with_consistent_reads(with_mesh_replica(handler))
        endpoints.add("GET", f"{PATH}/{name}", read, permission, DcForwarding.ANY)


async def list_(call: Call) -> Response:
    """List the intentions that the token may read, highest precedence first."""
    table = await records.read(call)
    keep = all_of(partial(_is_readable, call), row_filter(call, _FILTERED))
    rows = Rows(table.intentions(), intention_json, keep=keep)
    return await json_response(call, rows, records.headers(call, table))


async def create(call: Call) -> Response:
    """Create an intention and return its ID."""
    given = await _read(call)
    if given.id:
        raise ApiError(400, "Bad request: ID must be empty when creating a new intention")
    _require_write(call, given)
    intention = replace(given, id=str(uuid4()))
    table = await records.read(call)
    _reject_duplicate(table, intention)
    await records.put(call, table, intention)
    return await json_response(call, {"ID": intention.id})


async def get(call: Call) -> Response:
    """Return the intention whose ID is in the path."""
    table = await records.read(call)
    found = table.intention(_id(call))
    if found is None:
        raise ApiError(404, "Intention not found", records.headers(call, table))
    _require_read(call, found.source, found.destination)
    return await json_response(call, intention_json(found), records.headers(call, table))


async def update(call: Call) -> Response:
    """Replace the intention whose ID is in the path."""
    id_, given = _id(call), await _read(call)
    table = await records.read(call)
    before = _known(table, id_)
    _require_write(call, before)
    _require_write(call, given)
    changed = replace(given, id=id_, created_ns_utc=before.created_ns_utc)
    _reject_duplicate(table, changed)
    if changed.destination.lower() == before.destination.lower():
        await records.put(call, table, changed)
    else:
        await _remove_source(call, table, before, moved=changed)
    return await json_response(call, {"ID": id_})


async def delete(call: Call) -> Response:
    """Delete the intention whose ID is in the path."""
    table = await records.read(call)
    return await _delete(call, table, _known(table, _id(call)))


async def get_exact(call: Call) -> Response:
    """Return the intention for exactly `?source=` and `?destination=`."""
    source, destination = pair_of(call)
    _require_read(call, source, destination)
    table = await records.read(call)
    # The token may have lost the permission while the query was blocking.
    _require_read(call, source, destination)
    found = table.between(source, destination)
    if found is None:
        raise ApiError(404, "Intention not found", records.headers(call, table))
    return await json_response(call, _exact_json(found), records.headers(call, table))


async def put_exact(call: Call) -> Response:
    """Create or replace the intention for `?source=` and `?destination=`."""
    source, destination = pair_of(call)
    given = await _read(call, source=source, destination=destination)
    _require_write(call, given)
    table = await records.read(call)
    before = table.between(source, destination)
    if before is None:
        changed = replace(given, id=str(uuid4()))
    else:
        _require_write(call, before)
        changed = replace(given, id=before.id, created_ns_utc=before.created_ns_utc)
    await records.put(call, table, changed)
    return await json_response(call, True)


async def delete_exact(call: Call) -> Response:
    """Delete the intention for `?source=` and `?destination=`, if it exists."""
    source, destination = pair_of(call)
    require(call, Resource.INTENTION, AccessLevel.WRITE, destination)
    table = await records.read(call)
    found = table.between(source, destination)
    return await json_response(call, True) if found is None else await _delete(call, table, found)


async def match(call: Call, _: MeshTable) -> Response:
    """List the intentions that match each `?name=` as source or destination, per `?by=`."""
    by, names = call.param("by"), call.params.get("name", [])
    if by not in ("source", "destination"):
        raise ApiError(400, 'Bad request: required query parameter "by": source or destination')
    if not any(names):
        raise ApiError(400, 'Bad request: required query parameter "name" not set')
    table = await records.read_replica(call)
    found: dict[str, Any] = {}
    for given in filter(None, names):
        name = _without_namespace(given)
        require(call, Resource.INTENTION, AccessLevel.READ, name)
        matching = table.about(source=name) if by == "source" else table.about(destination=name)
        readable = await collect(matching, partial(_is_readable, call) if by == "source" else None)
        found[given] = await collect(map(intention_json, readable)) or None
    return await json_response(call, found, {"X-Consul-Index": str(max(1, table.index))})


async def check(call: Call, table: MeshTable) -> Response:
    """Report whether intentions allow `?source=` to connect to `?destination=`."""
    source, destination = pair_of(call)
    if (kind := call.param("source-type") or "consul") != "consul":
        raise ApiError(500, f'unsupported SourceType: "{kind}"')
    # As in Consul, this needs no permission on intentions, because it reveals only the outcome.
    require(call, Resource.SERVICE, AccessLevel.READ, destination)
    default = call.components.mesh.allows_by_default
    decision = table.decide(source, destination, default=default)
    return await json_response(call, {"Allowed": decision.is_allowed})


def intention_json(intention: Intention) -> dict[str, Any]:
    return {
        "ID": intention.id,
        "Description": intention.description,
        "SourceNS": "default",
        "SourceName": intention.source,
        "DestinationNS": "default",
        "DestinationName": intention.destination,
        "SourceType": "consul",
        "Action": intention.action,
        "DefaultAddr": "",
        "DefaultPort": 0,
        "Meta": intention.meta,
        "Precedence": intention.precedence,
        "CreatedAt": format_rfc3339_ns(intention.created_ns_utc),
        "UpdatedAt": format_rfc3339_ns(intention.updated_ns_utc),
        "Hash": intention.hash,
        "CreateIndex": intention.create_index,
        "ModifyIndex": intention.modify_index,
    }


def _parse(fields: JsonFields, *, source: str, destination: str, now_ns: int) -> Intention:
    if fields.nested_list("Permissions"):
        raise ApiError(400, "Permissions: L7 rules (HTTP paths and methods) are not supported")
    in_body = fields.string("SourceName"), fields.string("DestinationName")
    given = Intention(
        id=fields.string("ID"),
        source=source or in_body[0],
        destination=destination or in_body[1],
        action=fields.string("Action").lower(),
        description=fields.string("Description"),
        meta=fields.strings_map("Meta"),
        created_ns_utc=now_ns,
        updated_ns_utc=now_ns,
    )
    kind = fields.string("SourceType") or "consul"
    require_default_tenant(
        fields, "SourceNS", "DestinationNS", "SourcePartition", "DestinationPartition"
    )
    fields.reject_unsupported({"cluster peerings": ("SourcePeer", "SourceSamenessGroup")})
    fields.skip("DefaultAddr", "DefaultPort", "CreatedAt", "UpdatedAt", "Precedence", "Hash")
    fields.skip("CreateIndex", "ModifyIndex")
    fields.finish()
    check_intention(given.source, given.destination, given.action, kind)
    return given


async def _read(call: Call, *, source: str = "", destination: str = "") -> Intention:
    """Parse the intention in the request body. Nonempty arguments override the body's names."""
    fields = await read_fields(call.request, failed=FAILED)
    return _parse(fields, source=source, destination=destination, now_ns=time.time_ns())


async def _delete(call: Call, table: MeshTable, intention: Intention) -> Response:
    _require_write(call, intention)
    await _remove_source(call, table, intention)
    return await json_response(call, True)


async def _remove_source(
    call: Call, table: MeshTable, intention: Intention, *, moved: Intention | None = None
) -> None:
    """Delete `intention`, or replace it with `moved`, which has a different destination."""
    written, deleted = source_removal(table, intention)
    guarded = [*deleted, *map(key_of, written)]
    if moved is not None:
        written.append(moved)
        deleted.remove(key_of(moved))
    if not await records.write(call, written, deleted, guarded, table):
        raise records.ConflictError


def _reject_duplicate(table: MeshTable, intention: Intention) -> None:
    """Raise an error if another intention has the same names, ignoring case."""
    other = table.between(intention.source, intention.destination)
    if other is not None and other.id != intention.id:
        raise ApiError(500, f"duplicate intention found: {other}")


def _id(call: Call) -> str:
    if problem := uuid_problem(call.rest):
        raise ApiError(400, f"Bad request: failed intention lookup: {problem}")
    return call.rest.lower()


def _known(table: MeshTable, id_: str) -> Intention:
    if (found := table.intention(id_)) is None:
        raise ApiError(500, f"Cannot modify non-existent intention: '{id_}'")
    return found


def pair_of(call: Call) -> tuple[str, str]:
    """Return the `source` and `destination` query parameters, without a `default/` prefix.

    Raises:
        ApiError: 400 if either is missing.
    """
    source, destination = (_without_namespace(call.param(name)) for name in PAIR)
    for name, value in zip(PAIR, (source, destination), strict=True):
        if not value:
            raise ApiError(400, f'Bad request: required query parameter "{name}" not set')
    return source, destination


PAIR: Final = ("source", "destination")


def _without_namespace(name: str | None) -> str:
    # A name can start with its partition and namespace, of which only `default` exists.
    return (name or "").removeprefix("default/").removeprefix("default/")


def _exact_json(intention: Intention) -> dict[str, Any]:
    omitted = ("ID", "CreatedAt", "UpdatedAt", "Hash", "DefaultAddr", "DefaultPort")
    return {name: value for name, value in intention_json(intention).items() if name not in omitted}


def _require_read(call: Call, source: str, destination: str) -> None:
    """Require permission to read the intentions of the source or of the destination."""
    authorizer = strict(authorizer_of(call))
    if source == ALL or not authorizer.allows(Resource.INTENTION, AccessLevel.READ, source):
        require(call, Resource.INTENTION, AccessLevel.READ, destination)


def _require_write(call: Call, intention: Intention) -> None:
    require(call, Resource.INTENTION, AccessLevel.WRITE, intention.destination)


def _is_readable(call: Call, intention: Intention) -> bool:
    """Return True if the token may read intentions of the source or of the destination."""
    may_read = partial(authorizer_of(call).allows, Resource.INTENTION, AccessLevel.READ)
    reads_source = intention.source != ALL and may_read(intention.source)
    return result_filter_of(call).note(reads_source or may_read(intention.destination))
