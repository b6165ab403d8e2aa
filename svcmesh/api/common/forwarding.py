"""Forwarding of HTTP requests to a server in another datacenter.

The client's request is forwarded as it is, and the remote server dispatches it through its own
router. Only datacenter-wide endpoints can be reached this way, never agent-local ones.

A catalog index is meaningful only to the agent that issued it. Each response therefore identifies
its server, and a blocking query with a different server's index returns within a second.
"""

from collections.abc import Mapping
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Final

from svcmesh.api.common.authorization import FILTERED_HEADER, given_secret
from svcmesh.api.common.foreign_indexes import PACED_WAIT_S
from svcmesh.api.common.forwarded_messages import PackedRequest, PackedResponse
from svcmesh.api.common.parameters import agent_name, wait_options
from svcmesh.api.common.readiness import contact_headers
from svcmesh.api.common.remote_cache import RemoteResponseCache
from svcmesh.api.common.wan_addresses import translated_answer
from svcmesh.api.components import Call
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.cluster.wan.messages import UNCONFIRMED
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.golang.formats import format_duration, parse_uint
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.http.cache import query_key_of
from svcmesh.net.http.encoding import TEXT_HEADERS
from svcmesh.net.http.messages import ApiError, Request, Response, without_token
from svcmesh.net.rpc import ErrorCode, OutcomeUnknownError, RpcError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.store.forwarding.forwarder import wait_limit_s
from svcmesh.store.state import VALUE_BYTES_MAX

TIMEOUT_S: Final = 10.0
"""The response timeout on a fast link, in addition to a blocking query's wait time."""
WAIT_SPREAD: Final = 17 / 16
"""Jitter can extend a blocking query's wait time by up to one sixteenth."""
ANSWER_BYTES_MAX: Final = 15 * 1024 * 1024
TARGET_BYTES_MAX: Final = 64 * 1024
INDEXES_MAX: Final = 4096
"""The maximum number of catalog indexes whose issuing server is remembered."""

STATUS_MIN: Final = 200
STATUS_MAX: Final = 599

CLIENT_HEADER: Final = "X-Forwarded-For"
"""The original client's address, used to sort results by distance from that client."""
FORWARDED_HEADERS: Final = ("Accept-Encoding", CLIENT_HEADER)
"""Headers to forward. The RPC carries the ACL token itself (`net/rpc/token_context.py`)."""


class DcForwarding(Enum):
    """How an endpoint handles a `?dc=` parameter that names another datacenter."""

    LOCAL = auto()
    """Not forwarded: the endpoint concerns this agent or all datacenters."""
    ANY = auto()
    """Forwarded to a server in that datacenter."""
    INDEXED = auto()
    """Forwarded like `ANY`. As in Consul, the error for an unreachable datacenter has an index."""
    CATALOG = auto()
    """Forwarded like `INDEXED`, for catalog reads, whose indexes are specific to one server."""
    IN_BODY = auto()
    """The handler forwards the request itself, because the body can also name the datacenter."""


_FAILED_READ_HEADERS: Final = {"X-Consul-Index": "1", **contact_headers(False, 0)}
"""Headers of an indexed read that failed because no server was reachable, as in Consul."""

INDEX_HEADER: Final = "X-Consul-Index"
MALFORMED_RESPONSE: Final = "rpc error making call: malformed response"


def remote_datacenter(call: Call, named_in_body: str = "") -> str | None:
    """Return the request's target datacenter, or None if it is the local one.

    `named_in_body` takes precedence over `?dc=`.
    """
    name = named_in_body or call.param("dc")
    return name if name and name.lower() != call.components.view.datacenter.lower() else None


class DatacenterForwarder:
    """Forwards requests to other datacenters, caching catalog responses and index origins."""

    def __init__(self) -> None:
        self._runs: BoundedDict[tuple[str, str, int], str] = BoundedDict(INDEXES_MAX)
        """The server process that issued each index, by datacenter, request and index."""
        self._cache = RemoteResponseCache()

    async def forward(self, call: Call, datacenter: str, dc: DcForwarding) -> Response:
        """Forward the request to a server in `datacenter`, or serve a cached catalog response.

        Raises:
            ApiError: 500 if the datacenter is unreachable or the outcome of a write is unknown.
        """
        if call.request.method != "GET":
            return await forward_write(call, datacenter)
        secret = _set_rpc_token(call)
        read = partial(self._read, call, datacenter, dc)
        if dc is not DcForwarding.CATALOG:
            return await read()
        return await self._cache.read(call, datacenter, secret, read)

    async def _read(self, call: Call, datacenter: str, dc: DcForwarding) -> Response:
        index, wait_s = wait_options(call)
        waits_s = wait_s * WAIT_SPREAD if index else 0.0
        is_catalog = dc is DcForwarding.CATALOG
        run = self._runs.get(_run_key(call, datacenter, index), "") if index and is_catalog else ""
        error_headers = (
            _FAILED_READ_HEADERS if dc in (DcForwarding.CATALOG, DcForwarding.INDEXED) else None
        )
        answer = await _call_datacenter(
            call, datacenter, run=run, waits_s=waits_s, error_headers=error_headers
        )
        if call.components.config.translate_wan_addrs and is_catalog:
            answer = translated_answer(answer)
        response = response_untrusted(answer)
        if not given_secret(call):
            # The remote server saw this agent's default token, but the client presented none.
            response.headers.pop(FILTERED_HEADER, None)
        if is_catalog:
            with suppress(ValueError):  # the response has no index
                issued = parse_uint(response.headers.get(INDEX_HEADER, ""))
                self._runs[_run_key(call, datacenter, issued)] = answer.run
        return response


def _run_key(call: Call, datacenter: str, index: int) -> tuple[str, str, int]:
    return datacenter.lower(), query_key_of(call.request)[0], index


async def forward_write(call: Call, datacenter: str) -> Response:
    """Forward a write request to a server in `datacenter` and return its response.

    Raises:
        ApiError: 500 if the datacenter is unreachable or the outcome is unknown.
    """
    _set_rpc_token(call)
    content = await call.request.read()
    answer = await _call_datacenter(call, datacenter, content=content, is_write=True)
    return response_untrusted(answer)


async def _call_datacenter(
    call: Call,
    datacenter: str,
    *,
    content: bytes = b"",
    run: str = "",
    is_write: bool = False,
    waits_s: float = 0.0,
    error_headers: Mapping[str, str] | None = None,
) -> PackedResponse:
    """Send the request over RPC and return the packed response.

    `error_headers` are attached to the error if the datacenter is unreachable.
    """
    try:
        return await call.components.remote.call(
            datacenter,
            pack_request(call, content, run),
            timeout_s=TIMEOUT_S + waits_s,
            is_write=is_write,
            waits_s=waits_s,
        )
    except (NoPathError, UnreachableError) as error:
        is_hop = not call.components.config.server
        text = f"rpc error making call: {error}" if is_hop else str(error)
        raise ApiError(500, text, error_headers) from error
    except (OutcomeUnknownError, RpcError) as error:
        raise ApiError(500, f"rpc error making call: {error}") from error
    except DecodeError as error:
        raise ApiError(500, MALFORMED_RESPONSE) from error


def _set_rpc_token(call: Call) -> str:
    """Use the request's token, or else the default token, for outgoing RPCs, and return it.

    Raises:
        ApiError: 500 if the request was already forwarded. It is never forwarded twice.
    """
    if call.origin is not None:
        raise ApiError(500, str(NoPathError()))
    resolver = call.components.acl_resolver
    secret = given_secret(call) or ("" if resolver is None else resolver.tokens.default)
    if resolver is not None:
        resolver.note_use(secret)
    TOKEN.set(secret or None)
    return secret


def pack_request(call: Call, content: bytes, run: str = "") -> PackedRequest:
    """Pack an HTTP request for RPC. `run` identifies the server that issued its index."""
    request = call.request
    headers = {
        name: value for name in FORWARDED_HEADERS if (value := request.headers.get(name.lower()))
    }
    if request.remote:
        headers.setdefault(CLIENT_HEADER, request.remote)
    target = without_token(request.target)
    return PackedRequest(request.method, target, headers, content, agent_name(call), run)


def limit_wait(call: Call, timeout_s: float, *, is_foreign: bool) -> None:
    """Shorten a forwarded blocking query's `wait`, so that it returns before its RPC times out.

    `is_foreign` means that a different server may have issued the index, which then says nothing
    about what the client has seen (`foreign_indexes.py`).

    Raises:
        ApiError: 400 if `index` or `wait` is invalid.
    """
    if not call.param("index"):
        return
    _, wait_s = wait_options(call)
    limit_s = wait_limit_s(timeout_s) / WAIT_SPREAD
    if is_foreign:
        limit_s = min(limit_s, PACED_WAIT_S)
    if wait_s > limit_s:
        # A wait time of 0 would select the default.
        call.params = {**call.params, "wait": [format_duration(max(limit_s, 0.001))]}


def forwarded_error(error: SvcmeshError) -> SvcmeshError:
    """Return the error to report for a forwarded request.

    Clients recognize a write with an unknown outcome by the text `UNCONFIRMED`, so that text is
    added to an `OutcomeUnknownError` that lacks it. Other errors are returned unchanged.
    """
    if isinstance(error, OutcomeUnknownError) and UNCONFIRMED not in str(error):
        return OutcomeUnknownError(f"the server {UNCONFIRMED}: {error}")
    return error


def limit_size(response: PackedResponse, *, is_write: bool) -> PackedResponse:
    """Replace a response that is too large for another datacenter with a 500 error."""
    if len(response.content) <= ANSWER_BYTES_MAX:
        return response
    text = (
        f"The response has {len(response.content)} bytes, but the limit between datacenters is "
        f"{ANSWER_BYTES_MAX}: send the request to an agent in the target datacenter\n"
    )
    if is_write:
        text = f"The server {UNCONFIRMED}. {text}"
    return PackedResponse(500, dict(TEXT_HEADERS), text.encode(), response.run)


def unpack_request_untrusted(packed: PackedRequest) -> Request:
    """Validate and unpack an HTTP request that another agent has forwarded.

    Raises:
        RpcError: The request exceeds a size limit, or a header contains a line break.
    """
    headers = packed.headers
    is_too_large = len(packed.target) > TARGET_BYTES_MAX or len(packed.content) > VALUE_BYTES_MAX
    if is_too_large or _has_line_break(headers):
        text = "the request is too large, or a header contains a line break"
        raise RpcError(ErrorCode.REFUSED, f"{packed.METHOD}: {text}")
    forwarded = {name.lower(): headers[name] for name in FORWARDED_HEADERS if name in headers}
    return Request(packed.method, packed.target, forwarded, body=packed.content)


def response_untrusted(packed: PackedResponse) -> Response:
    """Validate and unpack another agent's response to a forwarded HTTP request.

    Raises:
        ApiError: 500 if the response is malformed.
    """
    if not STATUS_MIN <= packed.status <= STATUS_MAX or _has_line_break(packed.headers):
        raise ApiError(500, MALFORMED_RESPONSE)
    headers = {name: value for name, value in packed.headers.items() if name != "Content-Length"}
    return Response(packed.content, headers, packed.status)


def _has_line_break(headers: Mapping[str, str]) -> bool:
    text = "".join([*headers, *headers.values()])
    return "\n" in text or "\r" in text
