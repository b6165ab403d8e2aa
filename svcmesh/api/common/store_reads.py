"""Helpers for endpoints backed by the Raft state store: consistency modes and headers.

Also validates UUIDs and session IDs, with Consul's error messages.
"""

from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import quote

from svcmesh.api.common.authorization import confirm_token, reauthorize, reauthorize_if_changed
from svcmesh.api.common.parameters import ReadOptions, read_options
from svcmesh.api.common.readiness import contact_headers
from svcmesh.api.components import Call
from svcmesh.lib.golang.formats import parse_uint
from svcmesh.net.http.encoding import JSON_HEADERS
from svcmesh.net.http.messages import ApiError
from svcmesh.store.results import ConsistencyMode, ReadResult
from svcmesh.store.state.reads import Query

SERVER_HEADER: Final = "X-Svcmesh-Server"
"""Names the server that served a stale read."""


FROM_LEADER: Final = {"X-Consul-Effective-Consistency": "leader", **contact_headers(True, 0)}
"""Headers of a response served by the leader, apart from the index."""

_MODES: Final = {"stale": ConsistencyMode.STALE, "consistent": ConsistencyMode.CONSISTENT}


async def read_records[T](call: Call, read: Callable[..., Awaitable[T]]) -> T:
    """Call `read` with the request's blocking parameters, and reauthorize after any wait.

    `read` may rely on the leader's lease, so a quorum confirms the leader first for `?consistent`.

    Raises:
        ApiError: The query parameters are invalid, or access is now denied.
        NoLeaderError: The leader could not be confirmed.
    """
    options = read_options(call)
    if (mode := read_mode(options)) is ConsistencyMode.CONSISTENT:
        await call.components.store.service.wait_until_current(mode)
    found = await read(index=options.index, wait_s=options.wait_s)
    await _reauthorize(call, options)
    return found


async def wait_until_current(call: Call) -> None:
    """Wait until this server's state is current enough for the request's consistency mode.

    Raises:
        ApiError: The query parameters are invalid, or access is now denied.
        NoLeaderError: No leader confirms that the state is current.
    """
    await call.components.store.service.wait_until_current(read_mode(read_options(call)))
    await reauthorize_if_changed(call)


def leader_headers(index: int) -> dict[str, str]:
    """Return the headers of a response that the leader served at `index`."""
    return {**FROM_LEADER, "X-Consul-Index": str(max(1, index))}


async def query_store[T](call: Call, query: Query[T]) -> tuple[ReadResult[T], dict[str, str]]:
    """Run a store query with the request's consistency and blocking options.

    Return the result and the response headers.

    Raises:
        ApiError: The query parameters are invalid, or the query failed.
    """
    options = read_options(call)
    mode = read_mode(options)
    result = await call.components.store.service.query(
        query, mode=mode, index=options.index, wait_s=options.wait_s
    )
    await _reauthorize(call, options)
    # The middleware does not do this for a transaction, which it cannot tell from a write.
    await confirm_token(call)
    headers = {
        **JSON_HEADERS,
        "X-Consul-Effective-Consistency": options.consistency,
        "X-Consul-Index": str(result.index),
        **contact_headers(result.has_leader, result.last_contact_ms),
    }
    if mode is ConsistencyMode.STALE:
        headers[SERVER_HEADER] = quote(result.server or call.components.config.node_name)
    return result, headers


async def _reauthorize(call: Call, options: ReadOptions) -> None:
    if options.index:
        await reauthorize(call)
    else:
        await reauthorize_if_changed(call)


def uint_param(call: Call, name: str) -> int | None:
    """Return a query parameter as an unsigned 64-bit integer, or None if it is absent.

    Raises:
        ApiError: 500 if the value is invalid, as in Consul.
    """
    text: str | None = call.param(name)
    if text is None:
        return None
    try:
        return parse_uint(text)
    except ValueError as error:
        raise ApiError(500, str(error)) from None


def read_mode(options: ReadOptions) -> ConsistencyMode:
    return _MODES.get(options.consistency, ConsistencyMode.DEFAULT)


NO_SESSION: Final = "missing session"

_LENGTH: Final = 36
_HYPHENS: Final = 4
_DIGITS: Final = frozenset("0123456789abcdefABCDEF")


def uuid_problem(text: str) -> str | None:
    """Return Consul's error message if `text` is not a UUID, or else None.

    The check is lenient: any 36 hex digits and hyphens pass, if at most four are hyphens.
    """
    if len(text) != _LENGTH:
        return "UUID must be 36 characters"
    hyphens = text.count("-")
    if hyphens > _HYPHENS:
        return f'UUID should have maximum of 4 "-"; got {hyphens}'
    wrong = next((c for c in text if c != "-" and c not in _DIGITS), None)
    if wrong is None:
        return None
    return f"Invalid UUID: encoding/hex: invalid byte: U+{ord(wrong):04X} '{wrong}'"


def session_problem(session_id: str) -> str | None:
    """Return Consul's error message if `session_id` is empty or malformed, or else None."""
    if not session_id:
        return NO_SESSION
    problem = uuid_problem(session_id)
    return problem and f"failed session lookup: index error: {problem}"
