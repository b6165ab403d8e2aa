"""Serialization of HTTP response status lines and headers."""

import time
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from svcmesh.lib.loop.bounded_dict import bounded_cache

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


class HeadFormatter:
    """Serializes response heads, with the headers that a server adds to all of them.

    Few combinations of header names occur, so each is converted to a `%` template once.
    """

    def __init__(self, added: Mapping[str, str]) -> None:
        """The `added` headers replace a response's headers of the same name, in any case."""
        self._added = {name.lower(): (name, value) for name, value in added.items()}
        self._template = bounded_cache(256)(self._make_template)

    def format(self, status: int, headers: Mapping[str, str], size_bytes: int | None) -> bytes:
        """Return the result of `format_response_head` for `headers` and the added headers."""
        template, values = self._template(status, *headers), headers.values()
        if template and size_bytes is not None and "".join(values).isprintable():
            return (template % (*values, size_bytes)).encode()
        return format_response_head(status, self._merge(headers), size_bytes)

    def _merge(self, headers: Mapping[str, str]) -> dict[str, str]:
        merged = {name: value for name, value in headers.items() if name.lower() not in self._added}
        merged.update(self._added.values())
        return merged

    def _make_template(self, status: int, *names: str) -> str | None:
        """Return a head with a placeholder for each value in `names`, and for the body's size.

        Return None if an added header replaces one of `names`, or the fixed text contains `%`.
        """
        if any(name.lower() in self._added for name in names):
            return None
        head = format_response_head(status, self._merge(dict.fromkeys(names, "%s")), None).decode()
        return head + "Content-Length: %d\r\n" if head.count("%") == len(names) else None
