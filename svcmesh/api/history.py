"""`/v1/agent/history`: catalog and KV changes over a time range. Not in Consul."""

import asyncio
import time
from collections.abc import Generator
from functools import partial
from operator import itemgetter
from typing import Any, Final

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.api.common.authorization import judge_again, rights_of, sight_of
from svcmesh.api.common.blocking import ReadService
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.parameters import limit, wait_options
from svcmesh.api.common.permissions import asks
from svcmesh.api.components import Call
from svcmesh.catalog.view.change_log import Change, ChangeKind
from svcmesh.catalog.view.topics import CHECKS, INSTANCES, NODES
from svcmesh.diagnostics.history.difference import Downtime, Versions, compare
from svcmesh.diagnostics.history.grouping import TOGETHER_S, ChangeGroup, Subject, tell
from svcmesh.diagnostics.history.keys import KeyGroup, in_groups
from svcmesh.lib.golang.formats import instant_string, parse_duration, parse_instant_ns, parse_uint
from svcmesh.lib.loop.tasks import end_all
from svcmesh.lib.loop.time_slicing import collect, in_turns
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.results import ConsistencyMode, NoLeaderError, StoreError
from svcmesh.store.state.recent_keys import RecentKeys

KEYS: Final = "keys"
SUBJECTS: Final = (*(subject.value for subject in Subject), KEYS)
SINCE: Final = "24h"
LINES: Final = 200
LINES_MAX: Final = 2000
NAMES_MAX: Final = 20
"""The maximum number of node or service names per change entry. The counts include all."""
LOOK_S: Final = 1.0
NEVER_MS: Final = 1 << 53
"""A far-future cutoff for queries that need only the KV index, not the changed keys."""
KEYS_WAIT_S: Final = 60.0
INDEX: Final = "X-Consul-Index"


def add_routes(endpoints: Endpoints) -> None:
    permission = asks(Resource.NODE, Resource.SERVICE, Resource.KEY)
    endpoints.add(
        "GET", "/v1/agent/history", partial(history, endpoints.reads), permission, DcForwarding.ANY
    )


async def history(reads: ReadService, call: Call) -> Response:
    """Return the net difference and the changes (newest first) from `?since` to `?until`.

    With `?index=`, block until there is a new change. If no server is reachable, KV changes are
    omitted, and `Missing` reports this.
    """
    known_index, wait_s = wait_options(call)
    deadline_at = asyncio.get_running_loop().time() + wait_s
    while True:
        number, now_utc = call.parts.changes.last_number, time.time()
        since_utc = _time(call, "since", SINCE, now_utc)
        until_utc = _time(call, "until", "0s", now_utc)
        if since_utc >= until_utc:
            raise ApiError(400, "Invalid since: must be earlier than until")
        key_changes, keys_index, missing = await _key_changes(call, since_utc, until_utc)
        # Both numbers only increase, so their sum changes whenever either one does.
        index = 1 + await in_turns(_last_readable_change(call, until_utc))
        index += 0 if missing else max((change.changed_at for change in key_changes), default=1)
        if index != known_index:
            break
        if not await _has_changed(reads, call, number, keys_index, deadline_at):
            known_index = 0  # timed out: respond with the unchanged result
    max_lines, subjects = limit(call, LINES, most=LINES_MAX), _subjects(call)
    log, acl_filter = call.parts.changes, sight_of(call)
    changes = log.between(since_utc, until_utc)
    readable = await collect(changes, acl_filter.change)
    difference = await in_turns(
        compare(
            changes,
            log.not_passing() if until_utc >= now_utc else (),
            # Downtime before the start of the change log is unknown.
            since_utc=max(since_utc, log.whole_since_utc),
            until_utc=until_utc,
            sight=acl_filter,
        )
    )
    groups = await in_turns(tell(readable))
    lines: list[ChangeGroup | KeyGroup] = [line for line in groups if line.subject in subjects]
    if KEYS in subjects:
        lines += await in_turns(in_groups(key_changes, window_ms=TOGETHER_S * 1000))
        lines.sort(key=_at_utc, reverse=True)
    keys = await in_turns(in_groups(key_changes, window_ms=float("inf")))
    body = {
        "Since": instant_string(since_utc),
        "Until": instant_string(until_utc),
        "KnownSince": instant_string(log.whole_since_utc),
        "Away": [_away_json(change) for change in changes if change.what is ChangeKind.AWAY],
        "Difference": {
            "Services": await collect(map(_versions_json, difference.services)),
            "NewNodes": difference.new_nodes,
            "GoneNodes": difference.gone_nodes,
            "Out": await collect(map(_out_json, difference.out)),
            "Keys": await collect(map(_keys_json, keys)),
        },
        "Changes": await collect(
            _line_json(line) if isinstance(line, ChangeGroup) else _key_line_json(line)
            for line in lines[:max_lines]
        ),
        "ChangeCount": len(lines),
        "Missing": missing,
    }
    return await json_response(call, body, {INDEX: str(index)})


def _last_readable_change(call: Call, until_utc: float) -> Generator[None, None, int]:
    """Return the number of the last readable change up to `until_utc`, or 0 if there is none."""
    acl_filter = sight_of(call)
    for number, change in reversed(call.parts.changes.after(0)):
        yield
        if (
            change.at_utc <= until_utc
            and acl_filter.service(change.service)
            and (not change.node or acl_filter.node(change.node))
        ):
            return number
    return 0


async def _has_changed(
    reads: ReadService, call: Call, number: int, keys_index: int, deadline_at: float
) -> bool:
    """Wait for a new catalog or KV change, readable or not. Return False on timeout or shutdown."""
    loop, waiting = asyncio.get_running_loop(), reads.waiting
    next_poll_at = loop.time() + LOOK_S
    keys = asyncio.create_task(_change_of_keys(call, keys_index))
    try:
        while call.parts.changes.last_number == number and not keys.done():
            if waiting.is_closed or loop.time() >= deadline_at:
                return False
            # Keys may change constantly and the response is large, so poll them once a second.
            await waiting.next_change(
                (CHECKS, INSTANCES, NODES), min(deadline_at, loop.time() + LOOK_S)
            )
    finally:
        await end_all([keys])
    # Rate-limit rebuilds, since most changes may be unreadable. Only shutdown ends this early.
    await waiting.next_change((), min(deadline_at, next_poll_at))
    await judge_again(call)
    return True


async def _change_of_keys(call: Call, seen: int) -> None:
    while await _keys_index(call, seen) == seen:
        if not seen:
            await asyncio.sleep(LOOK_S)


async def _keys_index(call: Call, seen: int = 0) -> int:
    """Return the index of the last KV change, blocking on `known_index`, or 0 on failure."""
    query = call.parts.store.service.query
    try:
        return (
            await query(
                "kv.news", NEVER_MS, mode=ConsistencyMode.STALE, index=seen, wait_s=KEYS_WAIT_S
            )
        ).index
    except (NoLeaderError, StoreError):
        return 0


def _at_utc(one: ChangeGroup | KeyGroup) -> float:
    return one.at_utc if isinstance(one, ChangeGroup) else one.changed_ms / 1000


def _time(call: Call, name: str, default: str, now_utc: float) -> float:
    """Parse a query parameter, either a timestamp or a duration ago, into Unix seconds."""
    text = call.param(name) or default
    try:
        if "T" in text:
            return min(parse_instant_ns(text) / 1e9, now_utc)
        if text.endswith("d"):
            return now_utc - parse_uint(text.removesuffix("d")) * 86_400
        return now_utc - abs(parse_duration(text))
    except ValueError:
        raise ApiError(
            400, f'Invalid {name}: "{text}" is not a duration (such as 24h or 7d) or a timestamp'
        ) from None


def _subjects(call: Call) -> frozenset[str]:
    given = frozenset(filter(None, (call.param("about") or "").split(",")))
    if unknown := sorted(given.difference(SUBJECTS)):
        raise ApiError(400, f'Invalid about: "{unknown[0]}" is not one of {", ".join(SUBJECTS)}')
    return given or frozenset(SUBJECTS)


async def _key_changes(
    call: Call, since_utc: float, until_utc: float
) -> tuple[list[RecentKeys], int, str]:
    """Return the keys changed in the time range, the KV index, and an error message or ""."""
    try:
        result = await call.parts.store.service.query(
            "kv.news", int(since_utc * 1000), mode=ConsistencyMode.STALE
        )
    except NoLeaderError:
        return [], 0, "keys: no server is reachable"
    except StoreError as error:
        return [], 0, f"keys: {error}"
    rows: list[Any] = result.value
    found = await collect(RecentKeys(*row) for row in rows if row[2] <= until_utc * 1000)
    if call.parts.config.acl.enable_key_list_policy:
        authorizer = rights_of(call)
        found = await collect(
            found, lambda change: authorizer.allows(Resource.KEY, AccessLevel.LIST, change.key)
        )
    elif (is_readable := sight_of(call).named(Resource.KEY, itemgetter(0))) is not None:
        found = await collect(found, is_readable)
    return found, result.index, ""


def _away_json(one: Change) -> dict[str, str]:
    return {"From": instant_string(one.first_utc), "To": instant_string(one.at_utc)}


def _versions_json(one: Versions) -> dict[str, object]:
    return {"Service": one.service, "Then": one.then, "Now": one.now}


def _out_json(one: Downtime) -> dict[str, object]:
    return {
        "Name": one.name,
        "IsNode": one.is_node,
        "Seconds": round(one.out_s, 1),
        "Instances": one.instances,
        "IsOut": one.is_out,
    }


def _line_json(one: ChangeGroup) -> dict[str, object]:
    return {
        "At": instant_string(one.at_utc),
        "Began": instant_string(one.began_utc),
        "About": one.subject,
        "What": one.what,
        "Nodes": [*one.nodes][:NAMES_MAX],
        "NodeCount": len(one.nodes),
        "Services": [*one.services][:NAMES_MAX],
        "ServiceCount": len(one.services),
        "ServiceID": one.service_id,
        "Check": one.check,
        "From": one.old,
        "To": one.new,
        "Text": one.text,
        "Count": one.count,
        "OutSeconds": None if one.out_s is None else round(one.out_s, 1),
        "Maintenance": one.is_maintenance,
        "WhileAway": one.was_there,
    }


def _key_line_json(one: KeyGroup) -> dict[str, object]:
    return {
        "At": instant_string(one.changed_ms / 1000),
        "Began": instant_string(one.began_ms / 1000),
        "About": KEYS,
        **_keys_json(one),
    }


def _keys_json(one: KeyGroup) -> dict[str, object]:
    return {
        "What": one.what,
        "Folder": one.folder,
        "Keys": one.keys,
        "Count": one.count,
        "ChangedAt": instant_string(one.changed_ms / 1000),
        "ChangedBy": one.author,
    }
