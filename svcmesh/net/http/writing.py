"""Serialization of HTTP response status lines and headers."""

import time
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

_STATUS_LINES: Final = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n" for status in HTTPStatus
}


def date_line(now_utc: float) -> bytes:
    """Format the Date header line for a Unix time."""
    # The agent always uses the C locale for times, so day and month names are English.
    return time.strftime("Date: %a, %d %b %Y %H:%M:%S GMT\r\n", time.gmtime(now_utc)).encode()


def format_response_head(status: int, headers: Mapping[str, str], size_bytes: int | None) -> bytes:
    """Serialize the status line and headers, except Date, Connection and the final blank line.

    Content-Length is omitted if `size_bytes` is None. As in Consul, a response with an index also
    names the backend that served the query.

    Raises:
        ValueError: A header contains a line break.
    """
    fields = "".join(map("%s: %s\r\n".__mod__, headers.items()))
    if fields.count("\n") != len(headers) or fields.count("\r") != len(headers):
        raise ValueError("a response header contains a line break")
    if "X-Consul-Index" in headers and "X-Consul-Query-Backend" not in headers:
        fields += "X-Consul-Query-Backend: blocking-query\r\n"
    length = "" if size_bytes is None else f"Content-Length: {size_bytes}\r\n"
    return f"{_STATUS_LINES[status]}{fields}{length}".encode("utf-8", "replace")
