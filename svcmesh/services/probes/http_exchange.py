"""The HTTP client for health checks. Each request uses a new connection."""

import asyncio
import base64
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final
from urllib.parse import unquote, urljoin, urlsplit

from msgspec import Struct

from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.golang.urls import ascii_host, check_url, escaped_path, escaped_query
from svcmesh.lib.redaction import redact_url
from svcmesh.net.http_response import InvalidResponseError, ResponseReader
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.kind import Header, ProbeContext, ProbeResult

REDIRECTS_MAX: Final = 10
READ_BYTES_MAX: Final = 256 * 1024
"""Limit on the bytes read from a response, including headers. The rest is ignored."""

BODY_SHARE: Final = 0.9
"""The fraction of the check's timeout after which a partial body is accepted.

Many small servers wait for the client to close the connection, and some responses are streams.
"""

USER_AGENT: Final = "Consul Health Check"
"""Services recognize health checks by this user agent."""

_TOKEN: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_BAD_VALUE: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_SECRETS: Final = frozenset({"authorization", "www-authenticate", "cookie", "cookie2"})
"""Headers that are dropped on a redirect to a different host."""


class HttpTarget(Struct, frozen=True):
    """The request to send, and how to verify the server's certificate."""

    url: str
    method: str
    header: Header
    body: str
    tls_server_name: str
    tls_skip_verify: bool
    disables_redirects: bool = False
    """Whether a redirect counts as the final response."""


async def probe_http(target: HttpTarget, context: ProbeContext) -> ProbeResult:
    """Send the request, follow redirects, and map the status code to a check result.

    Raises:
        ProbeError: The request is invalid or no final response arrived.
    """
    verb = target.method[:1].upper() + target.method[1:].lower()
    method, url = target.method, target.url
    body, header = target.body.encode(), target.header
    first: _Request | None = None
    body_until = asyncio.get_running_loop().time() + BODY_SHARE * context.timeout_s
    for _ in range(REDIRECTS_MAX + 1):
        request = _request(method, url, header, len(body))
        first = first or request
        try:
            response = await _exchange(request, body, target, context, body_until)
        except ProbeError as error:
            raise ProbeError(f'{verb} "{request.shown_url}": {error}') from error
        if response.status not in _REDIRECTS or target.disables_redirects:
            return _result(target.method, first.shown_url, response, context.output_bytes_max)
        named = (value for name, value in response.fields if name.lower() == b"location")
        location = next(named, b"").decode("utf-8", "replace")
        if not location:
            raise ProbeError(
                f'{verb} "{request.shown_url}": {response.status} response missing Location header'
            )
        try:
            former, url = url, urljoin(url, location)
        except ValueError:
            raise ProbeError(
                f'{verb} "{request.shown_url}": '
                f'failed to parse Location header "{redact_url(location)}"'
            ) from None
        if response.status < 307 and method != "HEAD":
            method, body = "GET", b""
        if urlsplit(url).hostname != urlsplit(former).hostname:
            header = tuple(pair for pair in header if pair[0].lower() not in _SECRETS)
    raise ProbeError(f'{verb} "{redact_url(url)}": stopped after {REDIRECTS_MAX} redirects')


def _result(
    method: str, shown_url: str, response: ResponseReader, output_bytes_max: int
) -> ProbeResult:
    status = HealthStatus.CRITICAL
    if 200 <= response.status < 300:
        status = HealthStatus.PASSING
    elif response.status == 429:
        status = HealthStatus.WARNING
    reason = response.reason.decode("utf-8", "replace")
    line = f"HTTP {method} {shown_url}: {response.status} {reason} Output: "
    # Keep the end of the output, as Consul does.
    return ProbeResult(status, line + response.body[-output_bytes_max:].decode("utf-8", "replace"))


class _Request(Struct, frozen=True):
    """A serialized HTTP request without its body, and the address to send it to."""

    address: str
    host: str
    uses_tls: bool
    is_head: bool
    raw: bytes
    shown_url: str


@lru_cache(maxsize=16384)
def _request(method: str, url: str, header: Header, body_bytes: int) -> _Request:
    """Build the request line and headers. Cached, because a check repeats the same request.

    Raises:
        ProbeError: The method, the URL or a header is invalid.
    """
    if not _TOKEN.fullmatch(method):
        raise ProbeError(f'net/http: invalid method "{method}"')
    verb = method[:1].upper() + method[1:].lower()
    shown = redact_url(url)
    try:
        check_url(url)
        parts = urlsplit(url)
        host, port = ascii_host(parts.hostname or ""), parts.port
        path = escaped_path(parts.path or "/")
    except ValueError as error:
        # The parser's message can quote part of a password.
        why = error if shown == url else "invalid URL; percent-encode special characters"
        raise ProbeError(f'parse "{shown}": {why}') from None
    if parts.scheme not in ("http", "https"):
        # Without a scheme, the parser mistakes the user name for one.
        scheme = parts.scheme if shown.lower().startswith(parts.scheme) else ""
        raise ProbeError(f'{verb} "{shown}": unsupported protocol scheme "{scheme}"')
    if not host:
        raise ProbeError(f'{verb} "{shown}": http: no Host in request URL')
    if parts.query:
        path += f"?{escaped_query(parts.query)}"
    bracketed = f"[{host}]" if ":" in host else host
    address = f"{bracketed}:{port or (443 if parts.scheme == 'https' else 80)}"
    lines = [f"{method} {path} HTTP/1.1"]
    given = {name.lower() for name, _ in header}
    defaults = [
        ("Host", bracketed if port is None else f"{bracketed}:{port}"),
        ("User-Agent", USER_AGENT),
        ("Accept", "text/plain, text/*, */*"),
    ]
    if parts.username is not None:
        user = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        credentials = base64.b64encode(user.encode()).decode()
        defaults.append(("Authorization", f"Basic {credentials}"))
    lines += [f"{name}: {value}" for name, value in defaults if name.lower() not in given]
    lines += _header_lines(header, verb, shown)
    if body_bytes and "content-length" not in given:
        lines.append(f"Content-Length: {body_bytes}")
    lines += ["Connection: close", "", ""]
    raw = "\r\n".join(lines).encode("utf-8")
    return _Request(address, host, parts.scheme == "https", method == "HEAD", raw, shown)


def _header_lines(header: Header, verb: str, shown: str) -> Iterable[str]:
    for name, values in header:
        if not _TOKEN.fullmatch(name):
            raise ProbeError(f'{verb} "{shown}": net/http: invalid header field name "{name}"')
        if name.lower() in ("connection", "transfer-encoding"):
            # This client controls connection handling and framing.
            continue
        for value in values:
            if _BAD_VALUE.search(value):
                raise ProbeError(
                    f'{verb} "{shown}": net/http: invalid header field value for "{name}"'
                )
            yield f"{name}: {value}"


async def _exchange(
    request: _Request, body: bytes, target: HttpTarget, context: ProbeContext, body_until: float
) -> ResponseReader:
    tls = None
    if request.uses_tls:
        tls = await context.dialer.tls_context(skip_verify=target.tls_skip_verify)
    exchange = await context.dialer.connect(
        lambda: _Exchange(request.raw + body, is_head=request.is_head, body_until=body_until),
        request.address,
        tls=tls,
        server_name=target.tls_server_name,
    )
    try:
        return await exchange.done
    finally:
        exchange.transport.abort()


class _Exchange(asyncio.Protocol):
    """Sends one HTTP request. `done` resolves to the response or fails with `ProbeError`.

    Only the status code determines health, so a partial body is accepted when the connection closes
    or at `body_until`.
    """

    transport: asyncio.Transport

    def __init__(self, request: bytes, *, is_head: bool, body_until: float) -> None:
        self._loop = asyncio.get_running_loop()
        self.done: asyncio.Future[ResponseReader] = self._loop.create_future()
        self._request, self._response = request, ResponseReader(is_head=is_head, is_lenient=True)
        self._body_until = body_until
        self._body_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        transport.write(self._request)

    def data_received(self, data: bytes) -> None:
        if self.done.done():
            return
        response = self._response
        try:
            response.feed(data)
        except InvalidResponseError as error:
            if response.has_header:
                self._accept_response()
            else:
                self._fail(f"net/http: HTTP/1.x transport connection broken: {error}")
            return
        is_enough = response.read_bytes > READ_BYTES_MAX
        if response.is_complete or (is_enough and response.has_header):
            self.done.set_result(response)
        elif is_enough:
            self._fail("net/http: server response headers exceeded their limit")
        elif response.has_header and self._body_timer is None:
            self._body_timer = self._loop.call_at(self._body_until, self._accept_response)

    def _accept_response(self) -> None:
        if not self.done.done():
            self.done.set_result(self._response)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._body_timer is not None:
            self._body_timer.cancel()
        if self._response.has_header:
            self._accept_response()
        elif not self.done.done():
            is_reset = isinstance(exc, ConnectionResetError)
            self._fail("read: connection reset by peer" if is_reset else "EOF")

    def _fail(self, why: str) -> None:
        self.done.set_exception(ProbeError(why))
        self.done.exception()  # Mark as retrieved: the probe may have timed out.
