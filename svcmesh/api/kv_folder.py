"""`/v1/kv/PREFIX?folder`: a directory-style listing for browsing the KV store."""

import base64
from collections.abc import Iterable
from itertools import starmap
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import replace

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.denials import strict
from svcmesh.api.common.authorization import authorizer_of, result_filter_of
from svcmesh.api.common.store_reads import query_store
from svcmesh.api.components import Call
from svcmesh.lib.golang.formats import format_rfc3339
from svcmesh.lib.loop.steps import Steps
from svcmesh.lib.loop.time_slicing import collect, run_sliced
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.results import ReadResult
from svcmesh.store.state.folders import COUNTED_MAX, ListingRow, add_to_folder, folder_of
from svcmesh.store.state.reads import KvFolder, Query

KEYS_PER_STEP: Final = 100


async def query_listing[T](
    call: Call, *, folded: Query[T], unfolded: Query[T]
) -> tuple[ReadResult[T], dict[str, str], bool]:
    """List a prefix, and return the result, the response headers, and whether `folded` was used.

    A folder reveals the keys in it, so the store may fold keys into folders only if the token can
    read all of them. Otherwise the caller must filter the keys, and then fold them.
    """
    if _may_read_all(call):
        result, headers = await query_store(call, folded)
        if _may_read_all(call):
            return result, headers, True
        # The token lost a permission while the query was blocking. Do not block again.
        call = replace(call, params={**call.params, "index": ["0"]})
    result, headers = await query_store(call, unfolded)
    return result, headers, False


def _may_read_all(call: Call) -> bool:
    return strict(authorizer_of(call)).allows_tree(Resource.KEY, AccessLevel.READ, call.rest)


async def folder(call: Call) -> Response:
    """List the keys under a prefix with value previews, and subfolders with key counts."""
    prefix = call.rest
    result, headers, is_folded = await query_listing(
        call, folded=KvFolder(prefix, True), unfolded=KvFolder(prefix, False)
    )
    found = await collect(starmap(ListingRow, result.value))
    if not is_folded:
        is_readable = result_filter_of(call).named(Resource.KEY, attrgetter("name"))
        readable = found if is_readable is None else await collect(found, is_readable)
        found = await run_sliced(_folded(readable, prefix))
    return await json_response(call, Rows(found, _listed_json), headers)


def _folded(keys: Iterable[ListingRow], prefix: str) -> Steps[list[ListingRow]]:
    """Collapse sorted keys so that each subfolder of `prefix` becomes one entry."""
    found: list[ListingRow] = []
    for count, entry in enumerate(keys):
        if count % KEYS_PER_STEP == 0:
            yield
        if name := folder_of(entry.name, prefix):
            add_to_folder(found, name, entry)
        else:
            found.append(entry)
    return found


def _listed_json(entry: ListingRow) -> dict[str, Any]:
    changed = changed_json(entry.changed_ms, entry.accessor)
    if entry.keys:
        return {
            "Key": entry.name,
            "Keys": entry.keys,
            "HasMore": entry.keys >= COUNTED_MAX,
            **changed,
        }
    return {
        "Key": entry.name,
        "Preview": base64.b64encode(entry.preview).decode(),
        "Size": entry.size_bytes,
        "Flags": entry.flags,
        "Session": entry.session,
        "ModifyIndex": entry.modify_index,
        **changed,
    }


def changed_json(changed_ms: int, accessor: str) -> dict[str, str]:
    """Render a change's time and token accessor ID. Each is empty if it is unknown."""
    at = format_rfc3339(changed_ms / 1000) if changed_ms else ""
    return {"ChangedAt": at, "ChangedBy": accessor}
