"""One connection to a server of Consul's for all questions that wait there (HTTP/2).

Consul speaks it by HTTPS only. Others take connections of their own (`connection.py`), since `h2`
needs several times the work for each.
"""

import asyncio
from contextlib import suppress
from typing import Final

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.exceptions
import h2.settings
from msgspec import Struct, field

from svcmesh.lib.loop.transports import receiving, release
from svcmesh.migration.coexistence.connection import ANSWER_BYTES_MAX, OF_CONNECTION, BrokenError
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.net.http.messages import Response

WINDOW_BYTES: Final = 2**24
"""So much may be under way before we have read it."""


class _Answer(Struct, eq=False):
    """What has come of one."""

    done: asyncio.Future[Response]
    status: int = 0
    headers: dict[str, str] = {}
    body: bytearray = field(default_factory=bytearray)


class Http2Connection(asyncio.Protocol):
    """Asks many things at once. They have no body."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport
        self._receiver: asyncio.Transport
        self._h2 = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=True, header_encoding="latin-1")
        )
        self._answers: dict[int, _Answer] = {}
        self.is_open = False
        """Whether another request can be sent."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Say nothing before `begin`."""
        assert isinstance(transport, asyncio.Transport)
        self._transport, self._receiver = transport, receiving(transport)

    def begin(self) -> None:
        """Be ready: the server speaks HTTP/2."""
        self._h2.initiate_connection()
        self._h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
        self._h2.increment_flow_control_window(WINDOW_BYTES)
        self._send()
        self.is_open = True

    def connection_lost(self, exc: Exception | None) -> None:
        """End what is being asked."""
        self.is_open = False
        for answer in self._answers.values():
            _fail(answer, f"it hung up{f' ({exc})' if exc else ''}")
        release(self._receiver)

    def data_received(self, data: bytes) -> None:
        """Take what is answered."""
        try:
            for event in self._h2.receive_data(data):
                self._take(event)
        except (h2.exceptions.H2Error, UnicodeDecodeError, ValueError) as error:
            for answer in self._answers.values():
                _fail(answer, f"its answer is no HTTP/2: {error}")
            self.abort()
        else:
            self._send()

    async def ask(self, question: ConsulRequest, host: str, *, patience_s: float) -> Response:
        """Ask something; who stops waiting ends it there, too.

        Raises:
            BrokenError: There is no whole answer after `patience_s`, or none will come.
        """
        assert question.is_read
        answer = _Answer(asyncio.get_running_loop().create_future())
        try:
            stream = self._h2.get_next_available_stream_id()
            self._h2.send_headers(stream, question.fields(host), end_stream=True)
        except h2.exceptions.H2Error as error:
            self.is_open = False
            raise BrokenError(f"it takes no more questions: {error}") from error
        self._answers[stream] = answer
        self._send()
        try:
            async with asyncio.timeout(patience_s):
                return await answer.done
        except TimeoutError:
            raise BrokenError("it does not answer") from None
        finally:
            del self._answers[stream]
            if self.is_open:
                # Of one that has ended nothing is left to be reset.
                with suppress(h2.exceptions.H2Error):
                    self._h2.reset_stream(stream, h2.errors.ErrorCodes.CANCEL)
                self._send()

    def abort(self) -> None:
        """Hang up at once."""
        self.is_open = False
        self._transport.abort()

    def _send(self) -> None:
        if data := self._h2.data_to_send():
            self._transport.write(data)

    def _take(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.ConnectionTerminated):
            # What it has begun it still answers.
            self.is_open = False
            return
        answer = self._answers.get(getattr(event, "stream_id", None) or 0)
        match event:
            case h2.events.DataReceived():
                if size := event.flow_controlled_length:
                    self._h2.acknowledge_received_data(size, event.stream_id or 0)
                if answer is not None:
                    answer.body += event.data or b""
                    if len(answer.body) > ANSWER_BYTES_MAX:
                        _fail(answer, "its answer is too long")
            case h2.events.ResponseReceived() if answer is not None:
                fields = {str(name): str(value) for name, value in event.headers or ()}
                answer.status = int(fields.pop(":status"))
                # As Go's servers write them to a connection without HTTP/2.
                answer.headers = {
                    name.title(): value
                    for name, value in fields.items()
                    if name not in OF_CONNECTION
                }
            case h2.events.StreamEnded() if answer is not None and not answer.done.done():
                answer.done.set_result(Response(bytes(answer.body), answer.headers, answer.status))
            case h2.events.StreamReset() if answer is not None:
                _fail(answer, "it gave up")
            case _:
                return


def _fail(answer: _Answer, why: str) -> None:
    if not answer.done.done():
        answer.done.set_exception(BrokenError(why))
