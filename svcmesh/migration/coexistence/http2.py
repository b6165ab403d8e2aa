"""An HTTP/2 connection that multiplexes all blocking queries to one Consul server.

Consul supports HTTP/2 only over HTTPS. Other requests use HTTP/1.1 (`connection.py`), because `h2`
needs several times as much CPU per request.
"""

import asyncio
from contextlib import suppress
from typing import Final

import h2.config
import h2.errors
import h2.events
import h2.exceptions
import h2.settings
from msgspec import Struct, field

from svcmesh.lib.loop.transports import break_transport_cycle, socket_transport
from svcmesh.migration.coexistence.connection import (
    HOP_HEADERS,
    IncompleteResponseError,
)
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.net.http.limits import CONSUL_RESPONSE_BYTES_MAX
from svcmesh.net.http.messages import Response
from svcmesh.net.http2 import Http2State

WINDOW_BYTES: Final = 2**24
"""The flow control window: how much unread data the server may send."""


class _PendingResponse(Struct, eq=False):
    """The part of a response that has arrived so far."""

    done: asyncio.Future[Response]
    status: int = 0
    headers: dict[str, str] = {}
    body: bytearray = field(default_factory=bytearray)


class Http2Connection(asyncio.Protocol):
    """An HTTP/2 client connection for concurrent requests without a body."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport
        self._receiver: asyncio.Transport
        self._h2 = Http2State(
            h2.config.H2Configuration(client_side=True, header_encoding="latin-1")
        )
        self._responses: dict[int, _PendingResponse] = {}
        self.is_open = False
        """Whether another request can be sent."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport. Nothing is sent until `begin` is called."""
        assert isinstance(transport, asyncio.Transport)
        self._transport, self._receiver = transport, socket_transport(transport)

    def begin(self) -> None:
        """Send the connection preface. Call this once ALPN has selected HTTP/2."""
        self._h2.initiate_connection()
        self._h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
        self._h2.increment_flow_control_window(WINDOW_BYTES)
        self._flush()
        self.is_open = True

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail all pending requests."""
        self.is_open = False
        for pending in self._responses.values():
            _fail(pending, f"connection closed by the server{f' ({exc})' if exc else ''}")
        break_transport_cycle(self._receiver)

    def data_received(self, data: bytes) -> None:
        try:
            for event in self._h2.receive_data(data):
                self._handle_event(event)
        except (h2.exceptions.H2Error, UnicodeDecodeError, ValueError) as error:
            for pending in self._responses.values():
                _fail(pending, f"response is not valid HTTP/2: {error}")
            self.abort()
        else:
            self._flush()

    async def send(self, request: ConsulRequest, host: str, *, timeout_s: float) -> Response:
        """Send a read request and return the response. Cancellation resets the stream.

        Raises:
            IncompleteResponseError: The stream failed or did not complete within `timeout_s`.
        """
        assert request.is_read
        pending = _PendingResponse(asyncio.get_running_loop().create_future())
        try:
            stream = self._h2.get_next_available_stream_id()
            self._h2.send_headers(stream, request.fields(host), end_stream=True)
        except h2.exceptions.H2Error as error:
            self.is_open = False
            raise IncompleteResponseError(
                f"connection accepts no more requests: {error}"
            ) from error
        self._responses[stream] = pending
        self._flush()
        try:
            async with asyncio.timeout(timeout_s):
                return await pending.done
        except TimeoutError:
            raise IncompleteResponseError("timed out waiting for a response") from None
        finally:
            del self._responses[stream]
            if self.is_open:
                # Resetting a stream that has already closed raises an error.
                with suppress(h2.exceptions.H2Error):
                    self._h2.reset_stream(stream, h2.errors.ErrorCodes.CANCEL)
                self._flush()

    def abort(self) -> None:
        """Close the connection immediately, discarding buffered data."""
        self.is_open = False
        self._transport.abort()

    def _flush(self) -> None:
        if data := self._h2.data_to_send():
            self._transport.write(data)

    def _handle_event(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.ConnectionTerminated):
            # After GOAWAY, the server still completes the streams that it has accepted.
            self.is_open = False
            return
        pending = self._responses.get(getattr(event, "stream_id", None) or 0)
        match event:
            case h2.events.DataReceived():
                if size := event.flow_controlled_length:
                    self._h2.acknowledge_received_data(size, event.stream_id or 0)
                if pending is not None:
                    pending.body += event.data or b""
                    if len(pending.body) > CONSUL_RESPONSE_BYTES_MAX:
                        _fail(pending, "response is too large")
            case h2.events.ResponseReceived() if pending is not None:
                fields = {str(name): str(value) for name, value in event.headers or ()}
                pending.status = int(fields.pop(":status"))
                # Capitalize header names as Go servers do over HTTP/1.1.
                pending.headers = {
                    name.title(): value for name, value in fields.items() if name not in HOP_HEADERS
                }
            case h2.events.StreamEnded() if pending is not None and not pending.done.done():
                pending.done.set_result(
                    Response(bytes(pending.body), pending.headers, pending.status)
                )
            case h2.events.StreamReset() if pending is not None:
                _fail(pending, "stream reset by the server")
            case _:
                return


def _fail(pending: _PendingResponse, reason: str) -> None:
    if not pending.done.done():
        pending.done.set_exception(IncompleteResponseError(reason))
