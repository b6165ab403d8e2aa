"""`/v1/config...`: service mesh configuration entries."""

import time
from functools import partial
from typing import Final, assert_never

from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.api.common.authorization import authorizer_of, require, result_filter_of
from svcmesh.api.common.endpoints import Endpoints
from svcmesh.api.common.parameters import row_filter
from svcmesh.api.common.permissions import checked_by_handler
from svcmesh.api.components import Call
from svcmesh.api.mesh import records
from svcmesh.lib.golang.formats import parse_uint
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.mesh.entries import (
    entry_changes,
    entry_json,
    entry_keys,
    entry_names,
    stored_spellings,
)
from svcmesh.mesh.records import key_of
from svcmesh.mesh.table import MeshTable
from svcmesh.net.http.bodies import read_json
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.services.definitions.config_entries import (
    ALL,
    KINDS,
    ServiceDefaults,
    kind_problem,
    parse_entry,
)
from svcmesh.services.definitions.entry_definition import COMMON_SELECTORS, EntryAccess

PATH: Final = "/v1/config"
FAILED: Final = "Bad request: Request decoding failed"


def add_routes(endpoints: Endpoints) -> None:
    permission = checked_by_handler(Resource.SERVICE, Resource.INTENTION, Resource.MESH)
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
    require(call, *_to_write(entry.KIND, entry.name))
    if isinstance(entry, ServiceDefaults) and entry.name == ALL:
        raise ApiError(400, "Name: service-defaults has no wildcard; use proxy-defaults instead")
    table = await records.read(call)
    _require_stored_write(call, table, entry.KIND, entry.name)
    if cas is not None and _number(cas) != _modify_index(table, entry.KIND, entry.name):
        return await json_response(call, False)
    written, deleted = entry_changes(entry, table, now_ns=time.time_ns())
    guarded = {*deleted, *map(key_of, written)}
    if not await records.write(call, written, deleted, sorted(guarded), table):
        if cas is None:
            raise records.ConflictError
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
        found = entry_json(table, kind, name)
        if found is None:
            text = f'Config entry not found for "{kind}" / "{name}"'
            raise ApiError(404, text, records.headers(call, table))
        return await json_response(call, found, records.headers(call, table))
    selectors = {**COMMON_SELECTORS, **KINDS[kind].SELECTORS}
    matches, names = row_filter(call, selectors, status=400), entry_names(table, kind)
    allows, note = authorizer_of(call).allows, result_filter_of(call).note
    readable = filter(lambda name: note(allows(*_to_read(kind, name))), names)
    listed = await collect(map(partial(entry_json, table, kind), readable))
    # Skip entries that were deleted while the list was being built.
    kept = await collect(filter(None, listed), matches)
    return await json_response(call, kept, records.headers(call, table))


async def delete(call: Call) -> Response:
    """Delete a configuration entry. A missing entry is not an error.

    With `?cas=`, delete it only if that is its modify index, and return whether it was deleted.
    """
    cas = call.param("cas")
    expected = None if cas is None else _number(cas)
    kind, _, name = call.rest.partition("/")
    if problem := kind_problem(kind):
        raise ApiError(400, problem)
    if not name:
        raise ApiError(400, "Bad request: Must provide both a kind and name to delete")
    require(call, *_to_write(kind, name))
    table = await records.read(call)
    _require_stored_write(call, table, kind, name)
    keys = entry_keys(table, kind, name)
    if expected is not None:
        is_current = expected != 0 and expected == _modify_index(table, kind, name)
        is_deleted = is_current and await records.write(call, [], keys, keys, table)
        return await json_response(call, is_deleted)
    if keys and not await records.write(call, [], keys, keys, table):
        raise records.ConflictError
    return await json_response(call, {})


def _modify_index(table: MeshTable, kind: str, name: str) -> int:
    """Return a configuration entry's modify index, or 0 if it does not exist."""
    found = entry_json(table, kind, name)
    return 0 if found is None else int(found["ModifyIndex"])


def _to_read(kind: str, name: str) -> RequiredAccess:
    return _required(kind, name, AccessLevel.READ)


def _to_write(kind: str, name: str) -> RequiredAccess:
    return _required(kind, name, AccessLevel.WRITE)


def _required(kind: str, name: str, level: AccessLevel) -> RequiredAccess:
    match access := KINDS[kind].ACCESS:
        case EntryAccess.SERVICE:
            return RequiredAccess(Resource.SERVICE, level, name)
        case EntryAccess.INTENTIONS:
            return RequiredAccess(Resource.INTENTION, level, name)
        case EntryAccess.MESH:
            if level is AccessLevel.READ:
                # Any token may read these entries: "deny" is the lowest level, so all have it.
                return RequiredAccess(Resource.SERVICE, AccessLevel.DENY)
            return RequiredAccess(Resource.MESH, level)
        case _:
            assert_never(access)


def _require_stored_write(call: Call, table: MeshTable, kind: str, name: str) -> None:
    """Require write permission for each stored name that differs from `name` only in case.

    Config entry names are case-insensitive, but ACL rules are case-sensitive.
    """
    for spelling in sorted(stored_spellings(table, kind, name) - {name}):
        require(call, *_to_write(kind, spelling))


def _number(cas: str) -> int:
    try:
        return parse_uint(cas)
    except ValueError as error:
        raise ApiError(400, f"Bad request: Error parsing cas value: {error}") from None
