"""One connection to a server of Consul's: a request, its answer, the next request."""

import asyncio
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.transports import receiving, release
from svcmesh.net.http.messages import Response
from svcmesh.net.http_response import NoAnswerError, ResponseReader

ANSWER_BYTES_MAX: Final = 256 * 1024 * 1024
"""A hundred thousand instances with their checks are half of it."""
HEAD_BYTES_MAX: Final = 64 * 1024
QUIET_S: Final = 10.0
"""So long nothing may come in the midst of an answer."""

OF_CONNECTION: Final = frozenset(
    {"connection", "content-length", "date", "keep-alive", "transfer-encoding"}
)
"""Fields that are about the connection, or that each server writes itself."""


class BrokenError(SvcmeshError):
    """The connection has ended before an answer was complete; `why` in a few words."""


class Connection(asyncio.Protocol):
    """Asks one thing at a time."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport
        self._receiver: asyncio.Transport
        self._reader = ResponseReader(is_head=False)
        self._answer: asyncio.Future[Response] | None = None
        self._quiet: asyncio.TimerHandle | None = None
        self.is_open = False
        """Whether another request can be sent."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Be ready."""
        assert isinstance(transport, asyncio.Transport)
        self._transport, self._receiver = transport, receiving(transport)
        self.is_open = True

    def connection_lost(self, exc: Exception | None) -> None:
        """End what is being asked; a body without a length ends so."""
        self.is_open = False
        if self._answer is not None:
            if exc is None:
                self._reader.end()
            self._finish()
            self._fail(f"it hung up{f' ({exc})' if exc else ''}")
        release(self._receiver)

    def eof_received(self) -> None:
        """It sends no more."""
        self.is_open = False

    def data_received(self, data: bytes) -> None:
        """Take what is answered. Nobody has asked for anything else."""
        if self._answer is None:
            self.abort()
            return
        reader = self._reader
        most = ANSWER_BYTES_MAX if reader.has_header else HEAD_BYTES_MAX + len(data)
        try:
            reader.feed(data)
        except NoAnswerError as error:
            self._fail(f"its answer is no HTTP: {error}")
        else:
            self._finish()
            if reader.read_bytes > most:
                self._fail("its answer is too long")

    @property
    def has_begun(self) -> bool:
        """Whether something has come of the answer to the last request."""
        return self._reader.read_bytes > 0

    async def ask(self, request: bytes, *, patience_s: float, is_head: bool = False) -> Response:
        """Send a whole request; its answer. Who stops waiting ends the connection.

        `patience_s`: until the answer begins.

        Raises:
            BrokenError: There is none. What was asked for may have been done.
        """
        assert self._answer is None
        self._reader = ResponseReader(is_head=is_head)
        self._answer = asyncio.get_running_loop().create_future()
        self._quiet = asyncio.get_running_loop().call_later(patience_s, self._look, 0)
        self._transport.write(request)
        try:
            return await self._answer
        except BaseException:
            self.abort()
            raise
        finally:
            self._answer = None
            self._quiet.cancel()

    def _look(self, read_bytes: int) -> None:
        """See whether anything has come since it was `read_bytes`."""
        now = self._reader.read_bytes
        if now == read_bytes:
            self._fail("it does not answer")
        else:
            self._quiet = asyncio.get_running_loop().call_later(QUIET_S, self._look, now)

    def abort(self) -> None:
        """Hang up at once."""
        self.is_open = False
        self._transport.abort()

    def _finish(self) -> None:
        """Give the answer, if it is whole."""
        reader = self._reader
        if not reader.is_whole or self._answer is None or self._answer.done():
            return
        self.is_open = self.is_open and reader.keeps_alive
        headers = dict[str, str]()
        for name, value in reader.fields:
            key, text = name.decode("latin-1"), value.decode("latin-1")
            if key.lower() not in OF_CONNECTION:
                headers[key] = f"{headers[key]}, {text}" if key in headers else text
        self._answer.set_result(Response(bytes(reader.body), headers, reader.status))

    def _fail(self, why: str) -> None:
        if self._answer is not None and not self._answer.done():
            self._answer.set_exception(BrokenError(why))
