"""From an answer to the bytes on the wire."""

import time
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

_STATUS_LINES: Final = {one.value: f"HTTP/1.1 {one.value} {one.phrase}\r\n" for one in HTTPStatus}


def date_line(now_utc: float) -> bytes:
    """The header field Date."""
    # An agent never leaves the C locale: the names of days and months are English.
    return time.strftime("Date: %a, %d %b %Y %H:%M:%S GMT\r\n", time.gmtime(now_utc)).encode()


def head_of(status: int, headers: Mapping[str, str], size_bytes: int | None) -> bytes:
    """The head of an answer but for its date, what is about the connection, and its end.

    Raises:
        ValueError: A header field is more than one line.
    """
    fields = "".join(map("%s: %s\r\n".__mod__, headers.items()))
    if fields.count("\n") != len(headers) or fields.count("\r") != len(headers):
        raise ValueError("a header field is more than one line")
    length = "" if size_bytes is None else f"Content-Length: {size_bytes}\r\n"
    return f"{_STATUS_LINES[status]}{fields}{length}".encode("utf-8", "replace")
