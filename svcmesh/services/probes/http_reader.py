"""Reads the response to an HTTP check, and tolerates at least as much as Go's net/http. No I/O.

Shell scripts and old devices send status lines and headers that httptools rejects. The result of a
check depends only on the status code and `Location`, and the connection is not reused, so a lax
parser is safe here.
"""

import re
from typing import Final

from svcmesh.net.http_response import InvalidResponseError
from svcmesh.services.probes.http_body import CheckBody

HEAD_BYTES_MAX: Final = 10 * 1024 * 1024
"""Limit on the status lines and headers, as in Go. Only a few headers are kept in memory."""
KEPT_BYTES_MAX: Final = 256 * 1024
"""Limit on each header line. The rest is ignored."""

_STATUS_LINE: Final = re.compile(rb"[A-Z]+/\d+\.\d+ +(\d{3})(?: (.*))?", re.DOTALL)
_STATUS_START: Final = re.compile(rb"\r?[A-Z]{0,4}|[A-Z]+/.*", re.DOTALL)
_KEPT: Final = frozenset(
    {b"location", b"content-length", b"transfer-encoding", b"content-encoding"}
)


class CheckResponse:
    """One HTTP response, parsed incrementally."""

    def __init__(self, *, is_head: bool) -> None:
        self.status, self.reason = 0, b""
        self.fields: dict[bytes, bytes] = {}
        """The first value of each header in `_KEPT`."""
        self._is_head = is_head
        self._line = b""
        self._head_bytes = 0
        self._body: CheckBody | None = None

    @property
    def has_header(self) -> bool:
        return self._body is not None

    @property
    def is_complete(self) -> bool:
        """Whether the body has ended, is malformed or has reached a limit."""
        return self._body is not None and self._body.is_complete

    @property
    def body(self) -> bytes:
        """The end of the body so far, decompressed."""
        return b"" if self._body is None else bytes(self._body.tail)

    def feed(self, data: bytes) -> None:
        """Parse the next chunk of received data.

        Raises:
            InvalidResponseError: The status line is malformed, or the headers are too long.
        """
        start = 0
        while self._body is None:
            end = data.find(b"\n", start) + 1
            part = data[start : end or None]
            self._line += part[: KEPT_BYTES_MAX - len(self._line)]
            self._head_bytes += len(part)
            if self._head_bytes > HEAD_BYTES_MAX:
                raise InvalidResponseError("server response headers exceeded their limit")
            if not end:
                if not self.status and not _STATUS_START.fullmatch(self._line):
                    raise InvalidResponseError("malformed HTTP response")
                return
            line, self._line, start = self._line.rstrip(b"\r\n"), b"", end
            self._read_line(line)
        self._body.feed(data[start:])

    def _read_line(self, line: bytes) -> None:
        if not self.status:
            if found := _STATUS_LINE.fullmatch(line):
                self.status, self.reason = int(found[1]), found[2] or b""
            elif line:
                raise InvalidResponseError("malformed HTTP response")
        elif line:
            name, _, value = line.partition(b":")
            if name.lower() in _KEPT:
                self.fields.setdefault(name.lower(), value.strip())
        elif 100 <= self.status < 200 and self.status != 101:
            # The final response follows this interim one.
            self.status, self.fields = 0, {}
        else:
            is_gzip = self.fields.get(b"content-encoding", b"").lower() == b"gzip"
            self._body = CheckBody(self._framing(), is_gzip=is_gzip)

    def _framing(self) -> bytes:
        """Return the header line that frames the body, or b"" if it ends with the connection."""
        if self._is_head or self.status in (101, 204, 304):
            return b"Content-Length: 0\r\n"
        if self.fields.get(b"transfer-encoding", b"").lower().endswith(b"chunked"):
            return b"Transfer-Encoding: chunked\r\n"
        length = self.fields.get(b"content-length", b"")
        return b"Content-Length: %b\r\n" % length if length.isdigit() else b""
