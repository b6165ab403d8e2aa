"""Answers of HTTP/1.1 as they come, whole or in pieces. httptools parses; what is left is small.

For who asks others by a connection of his own: aiohttp's client would cost every agent 11 MB and
half a second at its start.
"""

import httptools

from svcmesh.errors import SvcmeshError


class NoAnswerError(SvcmeshError):
    """What comes is no HTTP; the text says why."""


class ResponseReader:
    """Reads one answer. How much may come is for its owner to say."""

    def __init__(self, *, is_head: bool, is_lenient: bool = False) -> None:
        """Begin.

        Args:
            is_head: There is no body, whatever the header says of it.
            is_lenient: Take what shell scripts and old devices send, as Go does, such as lines that
                end in a line feed only. Not for a connection that others use, too.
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
        """Whether the header says where the body ends."""
        self.read_bytes = 0
        """So much has come, framing included."""
        self.status, self.reason = 0, b""
        self.fields: list[tuple[bytes, bytes]] = []
        """Of the header, as they were written."""
        self.has_header = self.is_whole = self.keeps_alive = False
        self.body = bytearray()

    def feed(self, data: bytes) -> None:
        """Take what has come.

        Raises:
            NoAnswerError: It is something else. Nothing more can be read.
        """
        self.read_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            self.is_whole = True
        except httptools.HttpParserError as error:
            if not self.is_whole:
                raise NoAnswerError(str(error)) from error
            self.keeps_alive = False

    def end(self) -> None:
        """Nothing more comes: a body without a length is whole then."""
        self.is_whole = self.is_whole or (self.has_header and not self._is_framed)

    # -- what the parser calls --------------------------------------------------------------

    def on_message_begin(self) -> None:
        """Let nothing that comes after an answer change it."""
        if self.is_whole:
            raise NoAnswerError("nobody has asked for more")

    def on_status(self, reason: bytes) -> None:
        """Take some of the words after the status."""
        self.reason += reason

    def on_header(self, name: bytes, value: bytes) -> None:
        """Take a field."""
        self.fields.append((name, value))
        if name.lower() in (b"content-length", b"transfer-encoding"):
            self._is_framed = True

    def on_headers_complete(self) -> None:
        """Know what the answer is."""
        self.status = self._parser.get_status_code()
        if 100 <= self.status < 200:
            # An interim answer: the one that counts follows.
            self.reason, self.fields, self._is_framed = b"", [], False
            return
        self.has_header = True
        if self._is_head:
            self.on_message_complete()

    def on_body(self, data: bytes) -> None:
        """Take some of the body."""
        self.body += data

    def on_message_complete(self) -> None:
        """There is no more, unless that was an interim answer."""
        if self.has_header and not self.is_whole:
            self.is_whole, self.keeps_alive = True, self._parser.should_keep_alive()
