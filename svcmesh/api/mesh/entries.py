"""`/v1/config...`: service mesh configuration entries."""

import time
from functools import partial
from typing import Any, Final

from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.api.common.authorization import authorizer_of, require
from svcmesh.api.common.endpoints import Endpoints
from svcmesh.api.common.permissions import checked_by_handler
from svcmesh.api.common.store_reads import leader_headers
from svcmesh.api.components import Call
from svcmesh.api.mesh import records
from svcmesh.lib.golang.formats import parse_uint
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.mesh.entries import entry_changes, entry_keys, intentions_to
from svcmesh.mesh.records import Intention, key_of
from svcmesh.mesh.table import MeshTable
from svcmesh.net.http.bodies import read_json
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.services.definitions.config_entries import INTENTIONS, PROXY, kind_problem, parse_entry

PATH: Final = "/v1/config"
FAILED: Final = "Bad request: Request decoding failed"


def add_routes(endpoints: Endpoints) -> None:
    permission = checked_by_handler(Resource.SERVICE, Resource.INTENTION, Resource.OPERATOR)
    add_at_leader = records.leader_routes(endpoints, permission)
    add_at_leader("PUT", PATH, put)
    add_at_leader("GET", f"{PATH}/", get)
    add_at_leader("DELETE", f"{PATH}/", delete)


async def put(call: Call) -> Response:
    """Create or replace a configuration entry, with check-and-set if `?cas=` is given."""
    cas = call.param("cas")
    form = DecodeOptions(failed=FAILED, accepts_snake_case=True)
    fields = JsonFields(await read_json(call.request, failed=FAILED), form)
    entry = parse_entry(fields)
    require(call, *_to_write(entry.kind, entry.name))
    table = await records.read(call)
    _require_stored_write(call, table, entry.kind, entry.name)
    if cas is not None and _number(cas) != _modify_index(table, entry.kind, entry.name):
        return await json_response(call, False)
    written, deleted = entry_changes(entry, table, now_ns=time.time_ns())
    guarded = {*deleted, *map(key_of, written)}
    if not await records.write(call, written, deleted, sorted(guarded), table):
        if cas is None:
            raise ApiError(500, records.CHANGED)
        return await json_response(call, False)
    return await json_response(call, True)


async def get(call: Call) -> Response:
    """Return one configuration entry, or all readable entries of a kind."""
    kind, _, name = call.rest.partition("/")
    if problem := kind_problem(kind):
        raise ApiError(400 if name else 500, problem)
    table = await records.read(call)
    if name:
        require(call, *_to_read(kind, name))
        found = _entry_json(table, kind, name)
        if found is None:
            text = f'Config entry not found for "{kind}" / "{name}"'
            raise ApiError(404, text, leader_headers(table.index))
        return await json_response(call, found, leader_headers(table.index))
    names = (
        sorted(
            {
                record.destination.lower(): record.destination for record in table.intentions()
            }.values()
        )
        if kind == INTENTIONS
        else [entry.name for entry in table.entries(kind)]
    )
    authorizer = authorizer_of(call)
    readable = filter(lambda name: authorizer.allows(*_to_read(kind, name)), names)
    listed = await collect(map(partial(_entry_json, table, kind), readable))
    # Skip entries that were deleted while the list was being built.
    return await json_response(call, [*filter(None, listed)], leader_headers(table.index))


async def delete(call: Call) -> Response:
    """Delete a configuration entry. A missing entry is not an error."""
    kind, _, name = call.rest.partition("/")
    if problem := kind_problem(kind):
        raise ApiError(400, problem)
    if not name:
        raise ApiError(400, "Bad request: Must provide both a kind and name to delete")
    require(call, *_to_write(kind, name))
    table = await records.read(call)
    _require_stored_write(call, table, kind, name)
    keys = entry_keys(table, kind, name)
    if keys and not await records.write(call, [], keys, keys, table):
        raise ApiError(500, records.CHANGED)
    return await json_response(call, {})


def _entry_json(table: MeshTable, kind: str, name: str) -> dict[str, Any] | None:
    if kind == INTENTIONS:
        intentions = intentions_to(table, name)
        if not intentions:
            return None
        fields: dict[str, Any] = {"Sources": [_source_json(intention) for intention in intentions]}
        if (meta := intentions[0].meta) and all(intention.meta == meta for intention in intentions):
            fields["Meta"] = meta
        created = min(intention.create_index for intention in intentions)
        name = intentions[0].destination
    else:
        found = table.entry(kind, name)
        if found is None:
            return None
        # Consul includes these empty fields, and clients compare against them.
        fields, created = {**found.fields, "MeshGateway": {}, "Expose": {}}, found.create_index
        name = found.name
    changed = _modify_index(table, kind, name)
    return {"Kind": kind, "Name": name, **fields, "CreateIndex": created, "ModifyIndex": changed}


def _source_json(intention: Intention) -> dict[str, Any]:
    return {
        "Name": intention.source,
        "Action": intention.action,
        "Description": intention.description,
        "Precedence": intention.precedence,
        "Type": "consul",
    }


def _modify_index(table: MeshTable, kind: str, name: str) -> int:
    """Return a configuration entry's modify index, or 0 if it does not exist."""
    stored = (table.get(key) for key in entry_keys(table, kind, name))
    return max((record.modify_index for record in stored if record is not None), default=0)


def _to_read(kind: str, name: str) -> RequiredAccess:
    if kind == PROXY:
        return RequiredAccess(Resource.SERVICE, AccessLevel.DENY)
    resource = Resource.INTENTION if kind == INTENTIONS else Resource.SERVICE
    return RequiredAccess(resource, AccessLevel.READ, name)


def _to_write(kind: str, name: str) -> RequiredAccess:
    if kind == PROXY:
        return RequiredAccess(Resource.OPERATOR, AccessLevel.WRITE)
    resource = Resource.INTENTION if kind == INTENTIONS else Resource.SERVICE
    return RequiredAccess(resource, AccessLevel.WRITE, name)


def _require_stored_write(call: Call, table: MeshTable, kind: str, name: str) -> None:
    """Require write permission for the stored spellings of `name`: ACL rules are case-sensitive."""
    if kind == INTENTIONS:
        stored = {intention.destination for intention in intentions_to(table, name)}
    else:
        stored = {entry.name for entry in table.entry_spellings(kind, name)}
    for spelling in sorted(stored - {name}):
        require(call, *_to_write(kind, spelling))


def _number(cas: str) -> int:
    try:
        return parse_uint(cas)
    except ValueError as error:
        raise ApiError(400, f"Bad request: Error parsing cas value: {error}") from None
