"""Builds the requests of HTTP checks, with the headers that Go's net/http sends. No I/O."""

import base64
import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import unquote, unquote_to_bytes, urlsplit

from msgspec import Struct

from svcmesh.lib.golang.urls import ascii_host, check_url, escaped_path, escaped_query, unbracketed
from svcmesh.lib.loop.bounded_dict import bounded_cache
from svcmesh.lib.redaction import redact_credentials, redact_url
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.kind import Header

USER_AGENT: Final = "Consul Health Check"
"""Services recognize health checks by this user agent."""

_TOKEN: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_BAD_VALUE: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_FRAMING: Final = frozenset({"connection", "content-length", "transfer-encoding"})
"""Headers that this client controls, whatever the check's definition says."""
_SINGLE: Final = frozenset({"host", "user-agent"})
"""Headers of which only the first value is sent."""


class Request(Struct, frozen=True):
    """A serialized HTTP request without its body, and the address to send it to."""

    address: str
    uses_tls: bool
    is_head: bool
    raw: bytes
    shown_url: str


@bounded_cache(16384)
def build_request(method: str, url: str, header: Header, body_bytes: int) -> Request:
    """Build the request line and headers. Cached, because a check repeats the same request.

    Raises:
        ProbeError: The method, the URL or a header is invalid.
    """
    if not _TOKEN.fullmatch(method):
        raise ProbeError(f'net/http: invalid method "{method}"')
    shown = redact_url(url)
    failed = f'{method.capitalize()} "{shown}"'
    try:
        check_url(url)
        parts = urlsplit(unbracketed(url))
        authority = parts.netloc.rpartition("@")[2]
        is_bracketed = authority.startswith("[")
        # `parts.hostname` is in lower case, but the Host header keeps the case of the URL.
        host = authority[1:].partition("]")[0] if is_bracketed else authority.partition(":")[0]
        host, port = host.replace("%25", "%") if is_bracketed else unquote(host), parts.port
        check_url(host)
        host, path = ascii_host(host), escaped_path(parts.path or "/")
    except ValueError as error:
        # The parser's message can quote part of a password.
        has_secret = redact_credentials(url) != url
        why = "invalid URL; percent-encode special characters" if has_secret else error
        raise ProbeError(f'parse "{shown}": {why}') from None
    if parts.scheme not in ("http", "https"):
        # Without a scheme, the parser mistakes the user name for one.
        scheme = parts.scheme if shown.lower().startswith(parts.scheme) else ""
        raise ProbeError(f'{failed}: unsupported protocol scheme "{scheme}"')
    if not host and port is None:
        raise ProbeError(f"{failed}: http: no Host in request URL")
    if "?" in url.partition("#")[0]:
        path += f"?{escaped_query(parts.query)}"
    uses_tls = parts.scheme == "https"
    default_port = 443 if uses_tls else 80
    address = f"{f'[{host}]' if is_bracketed else host}:{default_port if port is None else port}"
    host = f"[{host.partition('%')[0]}]" if is_bracketed else host
    defaults = {
        "Host": host if port is None else f"{host}:{port}",
        "User-Agent": USER_AGENT,
        "Accept": "text/plain, text/*, */*",
    }
    names = {name.lower() for name, _ in header}
    if parts.username is not None:
        user = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
        defaults["Authorization"] = f"Basic {base64.b64encode(user).decode()}"
    if method != "HEAD" and "range" not in names:
        defaults["Accept-Encoding"] = "gzip"
    lines = [f"{method} {path} HTTP/1.1", *_header_lines(header, defaults, failed)]
    if body_bytes or method in ("POST", "PUT", "PATCH") or "content-length" in names:
        lines.append(f"Content-Length: {body_bytes}")
    raw = "\r\n".join([*lines, "Connection: close", "", ""]).encode("utf-8", "replace")
    return Request(address, uses_tls, method == "HEAD", raw, shown)


def _header_lines(header: Header, defaults: dict[str, str], failed: str) -> Iterator[str]:
    """Yield the `defaults` for which `header` has no nonempty value, then the lines of `header`."""
    given = {name.lower() for name, values in header if any(values)}
    yield from (f"{name}: {value}" for name, value in defaults.items() if name.lower() not in given)
    skipped = {*_FRAMING, *({name.lower() for name in defaults} - given)}
    for name, values in header:
        if not _TOKEN.fullmatch(name):
            raise ProbeError(f'{failed}: net/http: invalid header field name "{name}"')
        for value in values:
            if name.lower() in skipped:
                break
            if _BAD_VALUE.search(value):
                raise ProbeError(f'{failed}: net/http: invalid header field value for "{name}"')
            yield f"{name}: {value.strip(' ')}"
            if name.lower() in _SINGLE:
                skipped.add(name.lower())
