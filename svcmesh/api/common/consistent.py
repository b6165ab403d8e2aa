"""What the endpoints of the consistent store share: freshness and headers.

Ids of sessions as requests give them, checked with the words of Consul's index.
"""

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar
from urllib.parse import quote

from svcmesh.api.common.authorization import judge_again
from svcmesh.api.common.parameters import ReadOptions, read_options
from svcmesh.api.common.readiness import contact_headers
from svcmesh.api.components import Call
from svcmesh.lib.golang.formats import parse_uint
from svcmesh.net.http.encoding import JSON_HEADERS
from svcmesh.net.http.messages import ApiError
from svcmesh.store.results import ConsistencyMode, ReadResult

T = TypeVar("T")

SERVER_HEADER: Final = "X-Svcmesh-Server"
"""Who has answered a read that may be stale."""


FROM_LEADER: Final = {"X-Consul-Effective-Consistency": "leader", **contact_headers(True, 0)}
"""What an answer of the server that leads says of itself, besides its index."""


async def read_records(call: Call, read: Callable[..., Awaitable[T]]) -> T:
    """Read records that only the leader answers for; a blocking query waits for a change.

    Raises:
        ApiError: The request's parameters.
    """
    options = read_options(call)
    found = await read(index=options.index, wait_s=options.wait_s)
    if options.index:
        await judge_again(call)
    return found


def from_leader(index: int) -> dict[str, str]:
    """What an answer of the server that leads says of itself."""
    return {**FROM_LEADER, "X-Consul-Index": str(max(1, index))}


async def ask(call: Call, name: str, *arguments: object) -> tuple[ReadResult, dict[str, str]]:
    """Ask the store as the request wants it; the answer, and the headers with it.

    Raises:
        ApiError: The request's parameters, or the store.
    """
    options = read_options(call)
    mode = read_mode(options)
    answer = await call.parts.store.service.query(
        name, *arguments, mode=mode, index=options.index, wait_s=options.wait_s
    )
    if options.index:
        await judge_again(call)
    headers = {
        "X-Consul-Effective-Consistency": options.consistency,
        "X-Consul-Index": str(answer.index),
        **contact_headers(answer.has_leader, answer.last_contact_ms),
    }
    if mode is ConsistencyMode.STALE:
        headers[SERVER_HEADER] = quote(answer.server or call.parts.config.node_name)
    return answer, {**JSON_HEADERS, **headers}


def number(call: Call, name: str) -> int | None:
    """A parameter that is a number of 64 bits; None when not given.

    Raises:
        ApiError: 500, as Consul says it.
    """
    text: str | None = call.param(name)
    if text is None:
        return None
    try:
        return parse_uint(text)
    except ValueError as error:
        raise ApiError(500, str(error)) from None


def read_mode(options: ReadOptions) -> ConsistencyMode:
    """How fresh a request wants its answer."""
    return {
        "stale": ConsistencyMode.STALE,
        "consistent": ConsistencyMode.CONSISTENT,
    }.get(options.consistency, ConsistencyMode.DEFAULT)


NO_SESSION: Final = "missing session"

_LENGTH: Final = 36
_HYPHENS: Final = 4
_DIGITS: Final = frozenset("0123456789abcdefABCDEF")


def uuid_problem(text: str) -> str | None:
    """Why a text is no UUID; None when it is one."""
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
    """Why nothing can be locked with a session of this id; None when it may be one."""
    if not session_id:
        return NO_SESSION
    problem = uuid_problem(session_id)
    return problem and f"failed session lookup: index error: {problem}"
