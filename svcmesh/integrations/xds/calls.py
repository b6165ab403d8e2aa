"""gRPC calls over HTTP/2, as a server that has one method takes them, by the `h2` library.

Every call is a stream of messages in both directions. What a client sends is bounded, and so is
what waits for one that does not read: who sends asks first whether there `is_room`.
"""

import asyncio
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from string import punctuation
from typing import Final, Protocol
from urllib.parse import quote

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.exceptions
import h2.settings

from dnsserver.addresses import client_host
from svcmesh.lib.golang.protobuf import MessageError
from svcmesh.lib.loop.transports import receiving, release
from svcmesh.net.http.limits import ConnectionBounds

MESSAGE_BYTES_MAX: Final = 1024 * 1024
"""Of one message to us. Envoy lists all its extensions in each."""
CALLS_MAX: Final = 16
"""At the same time on one connection. A client has one, and another while it reconnects."""
UNSENT_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of answers that wait for their client, before it may ask for more."""
UNREAD_BYTES_MAX: Final = 1024 * 1024
"""Of answers to pings and the like that a client does not read, before we hang up."""

KEEPALIVE: Final = {socket.TCP_KEEPIDLE: 60, socket.TCP_KEEPINTVL: 10, socket.TCP_KEEPCNT: 6}
"""Seconds and tries until a connection ends whose client's host is gone without a word."""

PREFIX_BYTES: Final = 5
"""Before each message: whether it is compressed, and its size."""

TOKEN_FIELD: Final = b"x-consul-token"
_DATA: Final = b"\0\0"
"""Type and flags of a frame with data."""

_READABLE: Final = " " + punctuation.replace("%", "")
"""What stands for itself in the text of an error. A header with a line break could not be sent."""

PERMISSION_DENIED: Final = 7
UNAVAILABLE: Final = 14
UNIMPLEMENTED: Final = 12
RESOURCE_EXHAUSTED: Final = 8
INVALID_ARGUMENT: Final = 3
"""Statuses of gRPC."""


class CallError(Exception):
    """Ends a call, with a status of gRPC and the reason.

    `bound` is the limit that it is beyond, if that is why; such refusals are counted by it.
    """

    def __init__(self, status: int, reason: str, *, bound: str = "") -> None:
        super().__init__(reason)
        self.status, self.bound = status, bound


class Listener(Protocol):
    """What takes the messages of a call."""

    takes: str
    """What its messages are."""

    def receive(self, message: bytes) -> None:
        """Take a message of the client.

        Raises:
            CallError: To end the call.
            MessageError, UnicodeDecodeError: It is none; this ends the call, too.
        """

    def go_on(self) -> None:
        """All that was sent is on its way: there may be room again."""

    def close(self) -> None:
        """The call has ended."""


class ResponseStream(Protocol):
    """A call as who answers it sees it."""

    @property
    def token(self) -> str:
        """What the client shows; empty: nothing."""

    @property
    def is_room(self) -> bool:
        """Whether all that was sent is on its way."""

    def send(self, message: bytes) -> None:
        """Send a message."""

    def end(self, status: int, reason: str) -> None:
        """End the call, if the client has not."""


class Translated:
    """A call whose answers are written in another way: by `send`."""

    def __init__(self, call: ResponseStream, send: Callable[[bytes], None]) -> None:
        self.send, self.end, self.token = send, call.end, call.token
        self._call = call

    @property
    def is_room(self) -> bool:
        """Whether all that was sent is on its way."""
        return self._call.is_room


class Call:
    """One call, until its client ends it."""

    def __init__(
        self, connection: "Connection", stream: int, answer: "GrpcAnswer", *, token: str
    ) -> None:
        self._connection, self._stream = connection, stream
        self.token = token
        """What the client shows; empty: nothing."""
        self._received = bytearray()
        self.unsent = bytearray()
        """What the client has no window for yet."""
        self.answers_later = False
        """Whether the call goes on when its client has said all."""
        self.listener = answer(self)

    @property
    def is_room(self) -> bool:
        """Whether all that was sent is on its way."""
        return not self.unsent

    def send(self, message: bytes) -> None:
        """Send a message."""
        self.unsent += b"\0" + len(message).to_bytes(4, "big") + message
        self._connection.send_some(self._stream, self)

    def end(self, status: int, reason: str) -> None:
        """End the call, if the client has not."""
        self._connection.end_call(self._stream, status, reason)

    def take_in(self, data: bytes) -> None:
        """Hand on the messages that are complete.

        Raises:
            CallError: One is too large or compressed, or is refused.
        """
        received = self._received
        received += data
        while len(received) >= PREFIX_BYTES:
            end = PREFIX_BYTES + int.from_bytes(received[1:PREFIX_BYTES], "big")
            if received[0]:
                raise CallError(UNIMPLEMENTED, "compressed messages are not taken")
            if end > PREFIX_BYTES + MESSAGE_BYTES_MAX:
                raise CallError(
                    RESOURCE_EXHAUSTED,
                    f"messages have at most {MESSAGE_BYTES_MAX} bytes",
                    bound="message",
                )
            if len(received) < end:
                break
            if len(self.unsent) > UNSENT_BYTES_MAX:
                raise CallError(
                    RESOURCE_EXHAUSTED, "there are too many answers to read first", bound="unread"
                )
            message = bytes(received[PREFIX_BYTES:end])
            del received[:end]
            try:
                self.listener.receive(message)
            except (MessageError, UnicodeDecodeError) as error:
                raise CallError(INVALID_ARGUMENT, f"no {self.listener.takes}: {error}") from None


GrpcAnswer = Callable[[Call], Listener]


class Connection(asyncio.Protocol):
    """One client, among `connections` while it is there.

    `methods` give the listener for a call, by name; `count_refused` is told which limit a client
    was beyond.
    """

    _transport: asyncio.Transport
    _receiving: asyncio.Transport
    """The same, or with TLS the one below: see `loop/transports.py`."""

    def __init__(
        self,
        methods: Mapping[str, GrpcAnswer],
        bounds: ConnectionBounds,
        connections: "set[Connection]",
        count_refused: Callable[[str], None],
    ) -> None:
        self._methods = methods
        self._bounds, self._connections = bounds, connections
        self._count_refused = count_refused
        self._client: str | None = None
        """Its address, once it is counted."""
        self._calls: dict[int, Call] = {}
        self._is_paused = False
        self._h2 = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=False, header_encoding=None)
        )
        self._h2.local_settings = h2.settings.Settings(
            client=False,
            initial_values={h2.settings.SettingCodes.MAX_CONCURRENT_STREAMS: CALLS_MAX},
        )

    # -- for asyncio ------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport, self._receiving = transport, receiving(transport)
        # Without an address it has hung up already, as health checks do.
        peer = transport.get_extra_info("peername") or ("",)
        client = client_host(str(peer[0]).partition("%")[0])
        if not client or not self._bounds.take(client):
            if client:
                self._count_refused("connections")
            transport.abort()
            return
        self._client = client
        self._connections.add(self)
        connected = transport.get_extra_info("socket")
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in KEEPALIVE.items():
            connected.setsockopt(socket.IPPROTO_TCP, option, value)
        self._h2.initiate_connection()
        self._write()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._client is not None:
            self._bounds.give_back(self._client)
            self._connections.discard(self)
        for stream in [*self._calls]:
            self._forget(stream)
        # Nothing that is left may keep itself, as `h2` does (`lib/loop/gc_tuning.py`).
        vars(self._h2).clear()
        release(self._receiving)

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        self._go_on()

    def data_received(self, data: bytes) -> None:
        try:
            events = self._h2.receive_data(data)
        except h2.exceptions.ProtocolError:
            # It has been told why.
            self._write()
            self._transport.close()
            return
        for event in events:
            # A call may have ended within the data that began it.
            with suppress(h2.exceptions.ProtocolError):
                self._handle(event)
        self._write()
        if self._transport.get_write_buffer_size() > UNREAD_BYTES_MAX:
            self._transport.abort()

    # -- calls ------------------------------------------------------------------------------

    def close(self) -> None:
        """Hang up; clients connect again, to another run of the agent or another server."""
        self._transport.close()

    def send_some(self, stream: int, call: Call) -> None:
        """Send as much of a call as its client has a window for.

        The frames are made here. `h2` takes five times as long, and a change may go to thousands.
        """
        if stream not in self._calls:
            return
        self._write()
        connection, open_stream = self._h2, self._h2.streams.get(stream)
        if open_stream is None:
            # Reset by its client, of which we are told after what came with it.
            return
        unsent, sent = call.unsent, 0
        while sent < len(unsent) and not (self._is_paused or self._transport.is_closing()):
            size = min(
                open_stream.outbound_flow_control_window,
                connection.outbound_flow_control_window,
                connection.max_outbound_frame_size,
                len(unsent) - sent,
            )
            if size <= 0:
                break
            open_stream.outbound_flow_control_window -= size
            connection.outbound_flow_control_window -= size
            head = size.to_bytes(3, "big") + _DATA + stream.to_bytes(4, "big")
            self._transport.write(head + unsent[sent : sent + size])
            sent += size
        del unsent[:sent]

    def _go_on(self) -> None:
        for stream, call in [*self._calls.items()]:
            self.send_some(stream, call)
            if call.is_room:
                call.listener.go_on()

    def _handle(self, event: h2.events.Event) -> None:
        match event:
            case h2.events.RequestReceived(stream_id=int(stream)):
                self._open(stream, dict(event.headers or ()))
            case h2.events.DataReceived(stream_id=int(stream)):
                self._h2.acknowledge_received_data(event.flow_controlled_length or 0, stream)
                if (call := self._calls.get(stream)) is not None:
                    try:
                        call.take_in(event.data or b"")
                    except CallError as error:
                        if error.bound:
                            self._count_refused(error.bound)
                        self._end(stream, error.status, str(error))
            case h2.events.StreamEnded(stream_id=int(stream)):
                if (call := self._calls.get(stream)) is not None and not call.answers_later:
                    self._end(stream, 0)
            case h2.events.StreamReset(stream_id=int(stream)):
                self._forget(stream)
            case h2.events.WindowUpdated() | h2.events.RemoteSettingsChanged():
                self._go_on()
            case h2.events.ConnectionTerminated():
                self._transport.close()
            case _:
                return

    def _open(self, stream: int, headers: dict[bytes, bytes]) -> None:
        answer = self._methods.get(headers.get(b":path", b"").decode("utf-8", "replace"))
        if answer is None:
            self._end(stream, UNIMPLEMENTED, f"the methods here are {', '.join(self._methods)}")
            return
        self._h2.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
        token = headers.get(TOKEN_FIELD, b"").decode("utf-8", "replace")
        self._calls[stream] = Call(self, stream, answer, token=token)

    def end_call(self, stream: int, status: int, reason: str) -> None:
        """End a call, unless it has ended."""
        if stream in self._calls and not self._transport.is_closing():
            with suppress(h2.exceptions.ProtocolError):
                self._end(stream, status, reason)
            self._write()

    def _end(self, stream: int, status: int, reason: str = "") -> None:
        """End a call, or refuse one that was not opened."""
        told = quote(reason, safe=_READABLE, errors="replace")
        headers = [("grpc-status", str(status)), ("grpc-message", told)]
        if stream not in self._calls:
            headers = [(":status", "200"), ("content-type", "application/grpc"), *headers]
        self._h2.send_headers(stream, headers, end_stream=True)
        self._forget(stream)

    def _forget(self, stream: int) -> None:
        if (call := self._calls.pop(stream, None)) is not None:
            call.listener.close()
            del call.listener  # which knows the call

    def _write(self) -> None:
        data = self._h2.data_to_send()
        if data and not self._transport.is_closing():
            self._transport.write(data)
