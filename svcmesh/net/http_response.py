"""An incremental parser for HTTP/1.1 responses, built on httptools.

It serves code that makes requests over its own connections. Importing aiohttp's client would cost
every agent 11 MB of memory and half a second at startup.
"""

import httptools

from svcmesh.errors import SvcmeshError


class InvalidResponseError(SvcmeshError):
    """The received data is not a valid HTTP response."""


class ResponseReader:
    """Parses one HTTP response incrementally. The caller must enforce any size limit."""

    def __init__(self, *, is_head: bool, is_lenient: bool = False) -> None:
        """Create a parser for one response.

        Args:
            is_head: The request was HEAD, so the response has no body, whatever its headers say.
            is_lenient: Like Go, accept malformed output of shell scripts and old devices, such as
                lines that end in a bare LF. Unsafe on a shared connection.
        """
        self._parser = httptools.HttpResponseParser(self)
        if is_lenient:
            self._parser.set_dangerous_leniencies(
                lenient_headers=True,
                lenient_chunked_length=True,
                lenient_optional_cr_before_lf=True,
            )
        self._is_head = is_head
        self._is_framed = False
        """Whether a Content-Length or Transfer-Encoding header delimits the body."""
        self.read_bytes = 0
        """The number of bytes received, including headers and framing."""
        self.status, self.reason = 0, b""
        self.fields: list[tuple[bytes, bytes]] = []
        """The header fields, with their original case and order."""
        self.has_header = self.is_complete = self.keeps_alive = False
        self.body = bytearray()

    def feed(self, data: bytes) -> None:
        """Parse the next chunk of received data.

        Raises:
            InvalidResponseError: The data is not valid HTTP. The reader is unusable afterwards.
        """
        self.read_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            self.is_complete = True
        except httptools.HttpParserError as error:
            if not self.is_complete:
                raise InvalidResponseError(str(error)) from error
            self.keeps_alive = False

    def feed_eof(self) -> None:
        """Handle the end of the stream, which completes a body that has no declared length."""
        self.is_complete = self.is_complete or (self.has_header and not self._is_framed)

    # -- httptools callbacks -----------------------------------------------------------------

    def on_message_begin(self) -> None:
        """Reject a second response, so that it cannot modify the completed one."""
        if self.is_complete:
            raise InvalidResponseError("unexpected data after the HTTP response")

    def on_status(self, reason: bytes) -> None:
        self.reason += reason

    def on_header(self, name: bytes, value: bytes) -> None:
        self.fields.append((name, value))
        if name.lower() in (b"content-length", b"transfer-encoding"):
            self._is_framed = True

    def on_headers_complete(self) -> None:
        """Record the status code, and discard the headers of an interim (1xx) response."""
        self.status = self._parser.get_status_code()
        if 100 <= self.status < 200:
            # The final response follows this interim one.
            self.reason, self.fields, self._is_framed = b"", [], False
            return
        self.has_header = True
        if self._is_head:
            self.on_message_complete()

    def on_body(self, data: bytes) -> None:
        self.body += data

    def on_message_complete(self) -> None:
        """Mark the response as complete, unless it was an interim (1xx) response."""
        if self.has_header and not self.is_complete:
            self.is_complete, self.keeps_alive = True, self._parser.should_keep_alive()
