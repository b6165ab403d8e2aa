"""Sends one HTTP/2 ping on a new connection (RFC 9113, section 6.7)."""

import asyncio
from typing import Final

import h2.events
import h2.exceptions

from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.h2ping import H2PingProbe
from svcmesh.services.probes.http2 import Http2Client

PAYLOAD: Final = b"svcmesh."
"""The eight bytes that the acknowledgment must repeat."""
READ_BYTES_MAX: Final = 64 * 1024
"""Limit on the bytes that the server may send before the acknowledgment."""


async def ping(probe: H2PingProbe, dialer: Dialer) -> None:
    """Ping the server and wait for the acknowledgment.

    Raises:
        ProbeError: The server is unreachable, does not speak HTTP/2 or closed the connection.
    """
    tls = None
    if probe.uses_tls:
        tls = await dialer.tls_context(probe, "h2")
    exchange = await dialer.connect(
        _Ping, probe.address, tls=tls, server_name=probe.tls_server_name
    )
    try:
        problem = await exchange.done
    finally:
        exchange.transport.abort()
    if problem is not None:
        raise ProbeError(f"HTTP2 ping {probe.address}: {problem}")


class _Ping(asyncio.Protocol):
    """One ping. `done` resolves to None on success, or to the reason for the failure."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.done: asyncio.Future[str | None] = asyncio.get_running_loop().create_future()
        self._h2 = Http2Client()
        self._read_bytes = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        # As in Consul, ALPN is not required: a TLS proxy in front of the server may lack it.
        self._h2.initiate_connection()
        self._h2.ping(PAYLOAD)
        transport.write(self._h2.data_to_send())

    def data_received(self, data: bytes) -> None:
        if self.done.done():
            return
        self._read_bytes += len(data)
        try:
            for event in self._h2.events(data):
                if isinstance(event, h2.events.PingAckReceived) and event.ping_data == PAYLOAD:
                    self._finish(None)
                elif isinstance(event, h2.events.ConnectionTerminated) and event.error_code:
                    self._finish("the server sent GOAWAY")
        except h2.exceptions.H2Error:
            self._finish("the response is not valid HTTP/2")
            return
        if self._read_bytes > READ_BYTES_MAX:
            self._finish(f"no acknowledgment in the first {READ_BYTES_MAX} bytes")
        self.transport.write(self._h2.data_to_send())

    def connection_lost(self, exc: Exception | None) -> None:
        self._finish("the connection was closed without an acknowledgment")

    def _finish(self, problem: str | None) -> None:
        if not self.done.done():
            self.done.set_result(problem)
