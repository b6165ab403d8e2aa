"""`/v1/kv/PREFIX?folder`: a directory-style listing for browsing the KV store."""

import base64
from collections.abc import Iterable
from itertools import starmap
from operator import attrgetter
from typing import Any, Final

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.denials import strict
from svcmesh.api.common.authorization import rights_of, sight_of
from svcmesh.api.common.consistent import ask
from svcmesh.api.components import Call
from svcmesh.lib.golang.formats import instant_string
from svcmesh.lib.loop.time_slicing import collect, in_turns
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.results import StoreError
from svcmesh.store.state.folders import COUNTED_MAX, Listed, add_to_folder, folder_of
from svcmesh.store.state.steps import Steps

KEYS_PER_STEP: Final = 100


async def folder(call: Call) -> Response:
    """List the keys under a prefix with value previews, and subfolders with key counts."""
    prefix = call.rest
    # A folder reveals the keys in it. If some may be unreadable, filter first and fold here.
    may_read_all = strict(rights_of(call)).allows_tree(Resource.KEY, AccessLevel.READ, prefix)
    try:
        result, headers = await ask(call, "kv.listed", prefix, may_read_all)
        found = await collect(starmap(Listed, result.value))
    except StoreError as error:
        if "unknown query" not in str(error):
            raise
        # Older servers can list only key names.
        result, headers = await ask(call, "kv.keys", prefix, "")
        found = await collect(map(Listed, result.value))
        may_read_all = False
    if not may_read_all:
        is_readable = sight_of(call).named(Resource.KEY, attrgetter("name"))
        readable = found if is_readable is None else await collect(found, is_readable)
        found = await in_turns(_folded(readable, prefix))
    return await json_response(call, Rows(found, _listed_json), headers)


def _folded(keys: Iterable[Listed], prefix: str) -> Steps[list[Listed]]:
    """Collapse sorted keys so that each subfolder of `prefix` becomes one entry."""
    found: list[Listed] = []
    for count, entry in enumerate(keys):
        if count % KEYS_PER_STEP == 0:
            yield
        if name := folder_of(entry.name, prefix):
            add_to_folder(found, name, entry)
        else:
            found.append(entry)
    return found


def _listed_json(one: Listed) -> dict[str, Any]:
    changed = changed_json(one.changed_ms, one.accessor)
    if one.keys:
        return {"Key": one.name, "Keys": one.keys, "HasMore": one.keys >= COUNTED_MAX, **changed}
    return {
        "Key": one.name,
        "Preview": base64.b64encode(one.preview).decode(),
        "Size": one.size_bytes,
        "Flags": one.flags,
        "Session": one.session,
        "ModifyIndex": one.modify_index,
        **changed,
    }


def changed_json(changed_ms: int, accessor: str) -> dict[str, str]:
    """Render a change's time and token accessor ID. Each is empty if it is unknown."""
    at = instant_string(changed_ms / 1000) if changed_ms else ""
    return {"ChangedAt": at, "ChangedBy": accessor}
