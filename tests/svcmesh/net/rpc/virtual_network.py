"""TCP connections in virtual time, with delay, limited bandwidth, outages and hung processes.

The RPC pool and both ends of each connection are the real ones.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

import pytest

from svcmesh.net.rpc import Address, Connection, Methods, sockets

SEGMENT_BYTES = 16 * 1024


@dataclass
class Wire:
    """A link that connections share. Each direction has the full bandwidth."""

    round_trip_s: float = 0.001
    bytes_per_s: float = inf
    down_until: float = 0.0
    sent_bytes: int = 0
    free_at: dict[bool, float] = field(default_factory=lambda: {True: 0.0, False: 0.0})


class Host:
    """A listening process, and the link over which all others reach it."""

    def __init__(self, methods: Methods, wire: Wire) -> None:
        self.methods: Methods | None = methods
        self.wire = wire
        self.sockets: list[Socket] = []
        self.is_hung = False
        """While True, the host acknowledges data, but the process does not read it."""

    def resume(self) -> None:
        self.is_hung = False
        for sock in self.sockets:
            sock.read()

    def kill(self) -> None:
        self.methods = None
        for sock in self.sockets:
            sock.abort()


class Socket(asyncio.Transport):
    """One end of a connection. It also stands in for its own socket object."""

    def __init__(self, protocol: Connection, host: Host, *, is_dialer: bool) -> None:
        super().__init__({"socket": self})
        self._loop = asyncio.get_running_loop()
        self.protocol, self._host, self._is_dialer = protocol, host, is_dialer
        self.peer = self
        self._unsent = bytearray()
        self._in_flight: deque[bytes] = deque()
        self._unread: deque[bytes] = deque()
        self._written_bytes = self._acknowledged_bytes = 0
        self._is_sending = self._is_draining = self._is_closed = False

    def send_state(self) -> sockets.SendState:
        undelivered = self._written_bytes - self._acknowledged_bytes
        round_trip_s = self._host.wire.round_trip_s
        return sockets.SendState(
            round_trip_s, self._acknowledged_bytes, len(self._unsent), undelivered
        )

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._unsent += data
        self._written_bytes += len(data)
        if not self._is_sending:
            self._send()

    def _send(self) -> None:
        wire, now = self._host.wire, self._loop.time()
        self._is_sending = bool(self._unsent) and not self._is_closed
        if not self._is_sending:
            return
        if now < wire.down_until:
            self._loop.call_later(0.2, self._send)
            return
        segment = bytes(self._unsent[:SEGMENT_BYTES])
        del self._unsent[:SEGMENT_BYTES]
        wire.sent_bytes += len(segment)
        sent_at = max(now, wire.free_at[self._is_dialer]) + len(segment) / wire.bytes_per_s
        wire.free_at[self._is_dialer] = sent_at
        self._in_flight.append(segment)
        self._loop.call_at(sent_at + wire.round_trip_s / 2, self._arrive)
        self._loop.call_at(sent_at + wire.round_trip_s, self._acknowledge, len(segment))
        self._loop.call_at(sent_at, self._send)

    def _arrive(self) -> None:
        self.peer._unread.append(self._in_flight.popleft())
        self.peer.read()

    def _acknowledge(self, size: int) -> None:
        self._acknowledged_bytes += size

    def read(self) -> None:
        while self._unread and not self._is_closed and (self._is_dialer or not self._host.is_hung):
            if segment := self._unread.popleft():
                self.protocol.data_received(segment)
            else:
                # Let the process work on what it has read before it notices the end of the stream.
                self._loop.call_later(0.01, self.abort)

    def abort(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._loop.call_soon(self.protocol.connection_lost, None)
            self._in_flight.append(b"")
            wire = self._host.wire
            delay_s = max(0.0, wire.down_until - self._loop.time()) + wire.round_trip_s
            self._loop.call_later(delay_s, self._arrive)

    def close(self) -> None:
        self._is_draining = True
        if self._unsent and not self._is_closed:
            self._loop.call_later(0.1, self.close)
        else:
            self.abort()

    def is_closing(self) -> bool:
        return self._is_draining or self._is_closed

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing, because the buffer belongs to the simulated kernel."""

    def pause_reading(self) -> None:
        """Do nothing."""

    def resume_reading(self) -> None:
        """Do nothing."""

    def setsockopt(self, *_: int) -> None:
        """Do nothing."""


class Network:
    """Replaces the running loop's `create_connection`. A connection takes as long as with TLS."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.hosts: dict[Address, Host] = {}
        patch.setattr(asyncio.get_running_loop(), "create_connection", self._connect)
        patch.setattr("svcmesh.net.rpc.pool._connect_socket", self._address_as_socket)
        patch.setattr(sockets, "send_state", Socket.send_state)

    async def _address_as_socket(self, to: Address, **_: object) -> Address:
        return to

    async def _connect(self, factory: Callable[[], Connection], **to) -> tuple[Socket, Connection]:
        target = self.hosts[to.get("sock") or (to["host"], to["port"])]
        while asyncio.get_running_loop().time() < target.wire.down_until:  # noqa: ASYNC110
            await asyncio.sleep(1.0)
        await asyncio.sleep(target.wire.round_trip_s)
        if target.methods is None:
            raise ConnectionRefusedError
        dialer, acceptor = factory(), Connection(target.methods, is_dialer=False)
        await asyncio.sleep(1.5 * target.wire.round_trip_s)
        while target.is_hung:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        near, far = (
            Socket(dialer, target, is_dialer=True),
            Socket(acceptor, target, is_dialer=False),
        )
        near.peer, far.peer = far, near
        target.sockets.append(far)
        dialer.connection_made(near)
        acceptor.connection_made(far)
        return near, dialer
