"""Requests for another data center: passed on whole, and answered by a server there.

What is passed on is the request as a client made it; the server there puts it to its own router.
Only endpoints that are the data center's may be asked that way, never those of one agent.

An index of the catalog means something to the agent that gave it only. So an answer says which
server it is of, and a blocking query with an index of another one is answered at once.
"""

from collections.abc import Mapping
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Final

from msgspec import Struct

from svcmesh.acl.authorizer import Resource
from svcmesh.api.common.authorization import FILTERED_HEADER, given_secret
from svcmesh.api.common.parameters import agent_name, wait_options
from svcmesh.api.common.readiness import contact_headers
from svcmesh.api.common.remote_cache import RemoteResponseCache, freshness
from svcmesh.api.common.wan_addresses import translated_answer
from svcmesh.api.components import Call
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.lib.golang.formats import parse_uint
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.http.cache import question_of
from svcmesh.net.http.encoding import TEXT_HEADERS
from svcmesh.net.http.messages import ApiError, Request, Response, without_token
from svcmesh.net.rpc import OutcomeUnknownError, RpcError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.store.state import VALUE_BYTES_MAX

METHOD: Final = "http"
"""The call that takes a request to another data center."""

TIMEOUT_S: Final = 10.0
"""For an answer, besides what the request itself wants to wait."""
WAIT_SPREAD: Final = 17 / 16
"""A blocking query may wait longer by a sixteenth."""
ANSWER_BYTES_MAX: Final = 15 * 1024 * 1024
TARGET_BYTES_MAX: Final = 64 * 1024
INDEXES_MAX: Final = 4096
"""Indexes of which it is remembered whose they are."""

STATUS_MIN: Final = 200
STATUS_MAX: Final = 599

CLIENT_HEADER: Final = "X-Forwarded-For"
"""Whom a query is for: those near it come first in the answer."""
PASSED_HEADERS: Final = ("Accept-Encoding", CLIENT_HEADER)
"""Not the token: the call names that (`net/rpc/token_context.py`)."""


class DcForwarding(Enum):
    """What becomes of `?dc=`, if it names another data center."""

    OURS = auto()
    """Nothing: the endpoint is about this agent, or about all data centers."""
    ANY = auto()
    """A server there answers."""
    INDEXED = auto()
    """Likewise, always with an index: with Consul's, if none can be reached."""
    CATALOG = auto()
    """Likewise, from its catalog, whose indexes mean something to that server only."""
    IN_BODY = auto()
    """The endpoint itself has one there answer: its body may name the data center, too."""


_OF_CATALOG: Final = (Resource.NODE, Resource.SERVICE, Resource.QUERY)
"""What answers of a catalog tell of."""
_FAILED_READ_HEADERS: Final = {"X-Consul-Index": "1", **contact_headers(False, 0)}
"""What an answer with an index says when nobody could be asked (as in Consul)."""

INDEX_HEADER: Final = "X-Consul-Index"


class Forwarded(Struct, frozen=True):
    """A request of another data center, as it was carried here."""

    request: Request
    origin: str
    """The node of the agent that was asked."""
    run: str
    """Whose the index in the request is: a server and its start. Empty: nobody knows."""


def elsewhere(call: Call, named_in_body: str = "") -> str | None:
    """The other data center that a request is for, by its body or else by its parameter."""
    name = named_in_body or call.param("dc")
    return name if name and name.lower() != call.parts.view.datacenter.lower() else None


class DatacenterForwarder:
    """Has requests answered elsewhere; keeps some answers, and whose indexes are whose."""

    def __init__(self) -> None:
        self._runs: BoundedDict[tuple[str, str, int], str] = BoundedDict(INDEXES_MAX)
        """Which run of a server gave an index, by data center, request and index."""
        self._answers = RemoteResponseCache()

    async def forward(self, call: Call, datacenter: str, dc: DcForwarding) -> Response:
        """Have a server of another data center answer.

        Raises:
            ApiError: 500: it cannot be reached, or the outcome of a write is unknown.
        """
        if call.request.method != "GET":
            return await forward_write(call, datacenter)
        secret = _show_token(call)
        if dc is not DcForwarding.CATALOG or call.param("index"):
            return await self._read(call, datacenter, dc)
        wanted, sight = freshness(call), None
        if (judge := call.parts.judge) is not None:
            bearer = judge.known(secret)
            if bearer is None:
                # It may have been revoked, or be one of theirs: they know.
                return await self._read(call, datacenter, dc)
            sight = tuple(map(bearer.rights.readable, _OF_CATALOG))
        target = without_token(call.request.target)
        key = (datacenter.lower(), target, call.request.takes_gzip, (secret, sight))
        if (response := self._answers.fresh(key, wanted)) is not None:
            return response
        asked_at = self._answers.clock()
        try:
            response = await self._read(call, datacenter, dc)
        except ApiError as error:
            is_lost = isinstance(error.__cause__, UnreachableError)
            kept = self._answers.stale(key, wanted) if is_lost else None
            if kept is None:
                raise
            return kept
        return self._answers.keep(key, response, wanted, asked_at=asked_at)

    async def _read(self, call: Call, datacenter: str, dc: DcForwarding) -> Response:
        index, wait_s = wait_options(call)
        waits_s = wait_s * WAIT_SPREAD if index else 0.0
        request = question_of(call.request)[0]
        run = ""
        if index and dc is DcForwarding.CATALOG:
            run = self._runs.get((datacenter.lower(), request, index), "")
        failed = (
            _FAILED_READ_HEADERS if dc in (DcForwarding.CATALOG, DcForwarding.INDEXED) else None
        )
        answer = await _ask(call, datacenter, run=run, waits_s=waits_s, failed=failed)
        if call.parts.config.translate_wan_addrs and dc is DcForwarding.CATALOG:
            answer = translated_answer(answer)
        response, answered_by = response_untrusted(answer)
        if not given_secret(call):
            # They were shown our default token, which the client did not give.
            response.headers.pop(FILTERED_HEADER, None)
        given = response.headers.get(INDEX_HEADER, "")
        with suppress(ValueError):  # an answer without an index
            key = (datacenter.lower(), request, parse_uint(given))
            self._runs[key] = answered_by
        return response


async def forward_write(call: Call, datacenter: str) -> Response:
    """Have a server of another data center do what a request asks for.

    Raises:
        ApiError: 500: it cannot be reached, or the outcome is unknown.
    """
    _show_token(call)
    content = await call.request.read()
    answer = await _ask(call, datacenter, content=content, is_write=True)
    return response_untrusted(answer)[0]


async def _ask(
    call: Call,
    datacenter: str,
    *,
    content: bytes = b"",
    run: str = "",
    is_write: bool = False,
    waits_s: float = 0.0,
    failed: Mapping[str, str] | None = None,
) -> object:
    """The answer as it was carried here; `failed` are the headers if there is none."""
    try:
        return await call.parts.remote.call(
            datacenter,
            METHOD,
            pack_request(call, content, run),
            timeout_s=TIMEOUT_S + waits_s,
            is_write=is_write,
            waits_s=waits_s,
        )
    except (NoPathError, UnreachableError) as error:
        is_hop = not call.parts.config.server
        text = f"rpc error making call: {error}" if is_hop else str(error)
        raise ApiError(500, text, failed) from error
    except (OutcomeUnknownError, RpcError) as error:
        raise ApiError(500, f"rpc error making call: {error}") from error


def _show_token(call: Call) -> str:
    """Have calls to another data center show the token of a request, or else our own.

    Raises:
        ApiError: 500: it has come from another data center already, and goes to no third one.
    """
    if call.origin is not None:
        raise ApiError(500, str(NoPathError()))
    judge = call.parts.judge
    secret = given_secret(call) or ("" if judge is None else judge.tokens.default)
    TOKEN.set(secret or None)
    return secret


def pack_request(call: Call, content: bytes, run: str = "") -> list[object]:
    """A request as it is carried to another agent; `run` is whose its index is, if it has one."""
    request = call.request
    headers = {
        name: value for name in PASSED_HEADERS if (value := request.headers.get(name.lower()))
    }
    if request.remote:
        headers.setdefault(CLIENT_HEADER, request.remote)
    return [
        request.method, without_token(request.target), headers, content, agent_name(call), run,
    ]  # fmt: skip


def pack_response(response: Response, run: str) -> list[Any]:
    """An answer as it is carried back, and whose it is."""
    content = response.body
    if len(content) > ANSWER_BYTES_MAX:
        text = (
            f"The answer has {len(content)} bytes, of which other data centers get at most "
            f"{ANSWER_BYTES_MAX}: ask an agent of this one\n"
        )
        return [500, dict(TEXT_HEADERS), text.encode(), run]
    return [response.status, response.headers, content, run]


def unpack_request_untrusted(body: object) -> Forwarded:
    """The request in a call.

    Raises:
        RpcError: It is none, or larger than a client's may be.
    """
    match body:
        case [
            str() as method, str() as target, dict() as headers, bytes() as content,
            str() as origin, str() as run,
        ] if (
            len(target) <= TARGET_BYTES_MAX
            and len(content) <= VALUE_BYTES_MAX
            and _are_texts(headers)
        ):  # fmt: skip
            kept = {name.lower(): headers[name] for name in PASSED_HEADERS if name in headers}
            return Forwarded(Request(method, target, kept, body=content), origin, run)
        case _:
            expected = "[method, target, headers, body, node, run]"
            raise RpcError("refused", f"{METHOD}: expected {expected}")


def response_untrusted(answer: object) -> tuple[Response, str]:
    """The answer that was carried back, and whose it is.

    Raises:
        ApiError: 500, it is none.
    """
    match answer:
        case [int() as status, dict() as headers, bytes() as content, str() as run] if (
            STATUS_MIN <= status <= STATUS_MAX and _are_texts(headers)
        ):
            kept = {name: value for name, value in headers.items() if name != "Content-Length"}
            return Response(content, kept, status), run
        case _:
            raise ApiError(500, "rpc error making call: the answer is none")


def _are_texts(headers: Mapping[object, object]) -> bool:
    return all(
        isinstance(text, str) and "\n" not in text and "\r" not in text
        for item in headers.items()
        for text in item
    )
