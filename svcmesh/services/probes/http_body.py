"""Reads the body of an HTTP check's response, and keeps only its end. No I/O.

The body does not affect the result. It is read because an application whose client disconnects
early logs errors. The limits bound the memory and CPU time that an endless body can cost.
"""

import zlib
from typing import Final

from svcmesh.net.http_response import InvalidResponseError, ResponseReader

TAIL_BYTES_MAX: Final = 256 * 1024
BODY_BYTES_MAX: Final = 64 * 1024 * 1024
FRAMING_BYTES_MAX: Final = 1024 * 1024
"""Limit on chunk headers and trailers, which take much longer to parse than content."""
READS_MAX: Final = 65536
"""Limit on the pieces in which a body arrives, each of which wakes the event loop."""
DECOMPRESSED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Beyond this size, the rest of a compressed body is read but not decompressed."""


class CheckBody:
    """One body. `framing` is the header line that delimits it, or b"" if the connection does."""

    def __init__(self, framing: bytes, *, is_gzip: bool) -> None:
        self.tail = bytearray()
        """The last `TAIL_BYTES_MAX` bytes so far, decompressed."""
        self.is_complete = False
        """Whether the body has ended, is malformed or has reached a limit."""
        self._reader = ResponseReader(is_head=False, is_lenient=True)
        self._gzip = zlib.decompressobj(16 + zlib.MAX_WBITS) if is_gzip else None
        self._reads = self._content_bytes = self._decompressed_bytes = 0
        self.feed(b"HTTP/1.1 200 OK\r\n" + framing + b"\r\n")

    def feed(self, data: bytes) -> None:
        if self.is_complete:
            return
        reader = self._reader
        try:
            reader.feed(data)
        except InvalidResponseError:
            self.is_complete = True
        self._reads += 1
        self._content_bytes += len(reader.body)
        self.tail += self._decompressed(reader.body)
        del self.tail[:-TAIL_BYTES_MAX]
        reader.body.clear()
        reader.fields.clear()
        self.is_complete |= reader.is_complete or self._exceeds_limit()

    def _exceeds_limit(self) -> bool:
        return (
            self._content_bytes > BODY_BYTES_MAX
            or self._reader.read_bytes - self._content_bytes > FRAMING_BYTES_MAX
            or self._reads > READS_MAX
        )

    def _decompressed(self, content: bytearray) -> bytes | bytearray:
        if self._gzip is None:
            return content
        left_bytes = DECOMPRESSED_BYTES_MAX - self._decompressed_bytes
        if self._gzip.eof or not left_bytes:
            return b""
        try:
            plain = self._gzip.decompress(content, left_bytes)
        except zlib.error:
            self._gzip = None  # The body may be plain text, despite its header.
            return content
        self._decompressed_bytes += len(plain)
        return plain
