"""Tells a connection that is busy with a large frame from one whose peer has stopped.

On a slow link, one frame can take longer than any timeout, and delays the frames behind it.
Timeouts therefore count from the last progress of such a transfer. Small frames are not progress,
because the host of a hung process still acknowledges them.
"""

import asyncio
from math import inf
from typing import Final

from svcmesh.lib.loop.transports import socket_transport
from svcmesh.net.rpc import sockets

SLOW_S: Final = 0.1
"""Only transfers that last this long count. It is also the interval between samples."""
LARGE_WRITE_BYTES: Final = 16 * 1024
"""The delivery of smaller writes is not observed."""
TRANSFER_S_MAX: Final = 300.0
"""The most that transfers can add to a timeout. It suffices for 15 MiB at 0.5 Mbit/s."""


class TransferProgress:
    """Observes the large frames on one connection, in both directions."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.transferred_at = -inf
        """When a slow transfer last advanced. Read-only outside this class."""
        self._receiving_since, self._incomplete_at = inf, -inf
        self._is_receiving = False
        self._sampling: asyncio.TimerHandle | None = None
        self._has_new_write = False
        self._acknowledged_bytes_goal = 0
        """The count of acknowledged bytes at which all large writes have been delivered."""

    def note_received(self, *, is_incomplete: bool) -> None:
        """Record that data arrived. `is_incomplete` means that it ended within a frame.

        Large frames that follow each other closely count as one transfer.
        """
        was_receiving, self._is_receiving = self._is_receiving, is_incomplete
        if not is_incomplete:
            return
        now = self._loop.time()
        if not was_receiving and now - self._incomplete_at >= SLOW_S:
            self._receiving_since = now
        self._incomplete_at = now
        if now - self._receiving_since >= SLOW_S:
            self.transferred_at = now

    def note_large_write(self, transport: asyncio.Transport) -> None:
        """Observe the peer's TCP acknowledgments until it has all data written so far."""
        self._has_new_write = True
        if self._sampling is None:
            self._sampling = self._loop.call_later(SLOW_S, self._sample, transport, inf)

    def close(self) -> None:
        """Stop observing."""
        if self._sampling is not None:
            self._sampling.cancel()
            self._sampling = None

    def _sample(self, transport: asyncio.Transport, acknowledged_before: float) -> None:
        self._sampling = None
        state = send_state(transport)
        if self._has_new_write:
            self._has_new_write = False
            self._acknowledged_bytes_goal = state.acknowledged_bytes + state.undelivered_bytes
        if state.acknowledged_bytes > acknowledged_before:
            self.transferred_at = self._loop.time()
        if state.undelivered_bytes and state.acknowledged_bytes < self._acknowledged_bytes_goal:
            self._sampling = self._loop.call_later(
                SLOW_S, self._sample, transport, state.acknowledged_bytes
            )


def send_state(transport: asyncio.Transport) -> sockets.SendState:
    """Return the state of a transport's socket, including the data that asyncio still buffers."""
    sock = None if transport.is_closing() else transport.get_extra_info("socket")
    if sock is None:
        return sockets.SendState()
    # With TLS there are two transports, and each reports only its own buffer.
    layers = {transport, socket_transport(transport)}
    buffered = sum(layer.get_write_buffer_size() for layer in layers)
    state = sockets.send_state(sock)
    return state._replace(
        unsent_bytes=state.unsent_bytes + buffered,
        undelivered_bytes=state.undelivered_bytes + buffered,
    )
