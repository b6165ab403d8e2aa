"""DNS over TCP (RFC 7766): length-prefixed, pipelined queries on persistent connections.

Responses are sent in query order, except for deferred ones, which do not hold up the rest (section
6.2.1.1). The server stops reading from a client that does not read its responses, and closes idle
connections. Memory per connection is therefore limited to one query buffer, one batch of responses
and a fixed number of deferred queries.
"""

import asyncio
import socket
import time
from typing import Final, cast

from dnsserver.config import ServerLimits
from dnsserver.counters import DnsCounters
from dnsserver.driver.accepting import Acceptor
from dnsserver.driver.deferred import DeferredResolver
from dnsserver.responder import query_log
from dnsserver.responder.pending import Pending
from dnsserver.responder.responder import Responder
from dnsserver.wire.addresses import client_host
from dnsserver.wire.query import QUERY_BYTES_MAX

BACKLOG: Final = 128
FIRST_QUERY_S: Final = 0.25
"""How long a stopping server waits for the first query on a new connection."""
LENGTH_BYTES: Final = 2
MESSAGE_BYTES_MAX: Final = QUERY_BYTES_MAX + 1
"""Bytes read from each message. The extra byte reveals that a query is oversized."""
BUFFER_BYTES: Final = 2 * (LENGTH_BYTES + MESSAGE_BYTES_MAX)
BATCH_BYTES: Final = 16_384
"""A batch stops at this size, and responses pause while this many bytes are unsent."""


class TcpListener:
    """Accepts DNS connections on one TCP socket. All listeners share the `connections` set."""

    def __init__(
        self,
        responder: Responder,
        deferred: DeferredResolver,
        counters: DnsCounters,
        limits: ServerLimits,
        connections: set[TcpConnection],
    ) -> None:
        self.deferred, self.counters, self._connections = deferred, counters, connections
        self._acceptor: Acceptor | None = None
        self.configure(responder, limits)

    def configure(self, responder: Responder, limits: ServerLimits) -> None:
        """Use this responder and these limits, starting with the next batch of queries."""
        self.responder, self.limits = responder, limits

    async def listen(self, sock: socket.socket) -> None:
        """Start accepting connections. The listener takes ownership of the bound socket."""
        self._acceptor = Acceptor(
            lambda: TcpConnection(self), sock, backlog=BACKLOG, logger=query_log.logger
        )

    async def close(self) -> None:
        """Stop accepting connections, leaving existing ones open."""
        acceptor, self._acceptor = self._acceptor, None
        if acceptor is not None:
            await acceptor.close()

    def admit(self, connection: TcpConnection, *, now: float) -> bool:
        """Register a new connection. Return False if at the limit and all others are busy.

        At the limit, the connection that has been idle longest is closed, so that a client cannot
        lock others out by opening many.
        """
        connections = self._connections
        if len(connections) >= self.limits.tcp_connections_max:
            self.counters.dropped["tcp_limit"] += 1
            idle = (other for other in connections if not other.is_busy)
            longest = min(idle, key=lambda other: other.idle_since(now), default=None)
            if longest is None:
                return False
            connections.discard(longest)
            longest.abort()
        connections.add(connection)
        self.counters.tcp_connections = len(connections)
        return True

    def unregister(self, connection: TcpConnection) -> None:
        """Stop tracking a closed connection."""
        self._connections.discard(connection)
        self.counters.tcp_connections = len(self._connections)


class TcpConnection(asyncio.BufferedProtocol):
    """One client's DNS-over-TCP connection.

    Invariant: the connection reads only while every complete query in the buffer has been handled
    and responses can be sent. The buffer therefore always has free space when it reads.
    """

    def __init__(self, listener: TcpListener) -> None:
        self._listener, self._loop = listener, asyncio.get_running_loop()
        self._buffer = bytearray(BUFFER_BYTES)
        self._filled = 0
        """Number of received bytes in the buffer."""
        self._to_skip = 0
        """Remaining bytes of an oversized message, which are discarded as they arrive."""
        self._pending: set[asyncio.Task[None]] = set()
        """Tasks of the deferred queries."""
        self._is_writable = True
        self._is_scheduled = False
        """Whether the next batch is already scheduled on the event loop."""
        self._has_eof = False
        """Whether the client has closed its side; it may still wait for answers."""
        self._active_at = self._opened_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the idle timer, or abort the connection if the listener cannot admit it."""
        self._transport = cast(asyncio.Transport, transport)
        if not self._listener.admit(self, now=self._loop.time()):
            self._transport.abort()
            return
        self._client = client_host((self._transport.get_extra_info("peername") or ("",))[0])
        self._transport.set_write_buffer_limits(high=BATCH_BYTES)
        self._arm(self._active_at)

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the connection, and cancel its idle timer and deferred queries."""
        if exc is not None:
            self._listener.counters.dropped["tcp_reset"] += 1
        self._listener.unregister(self)
        if self._timer is not None:
            self._timer.cancel()
        for task in self._pending:
            task.cancel()
        # Break a reference cycle that asyncio leaves after an abort or a connection reset.
        if hasattr(self._transport, "_read_ready_cb"):
            self._transport._read_ready_cb = None

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the free part of the receive buffer, which is never empty."""
        return memoryview(self._buffer)[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        """Process the queries that have arrived."""
        self._filled += nbytes
        self._advance()

    def eof_received(self) -> bool:
        """Record the client's EOF, and keep the connection open until all responses are sent."""
        self._has_eof = True
        self._advance()
        return True

    def pause_writing(self) -> None:
        """Stop processing queries until the client reads its responses."""
        self._is_writable = False

    def resume_writing(self) -> None:
        """Resume processing queries after the client has read its responses."""
        self._is_writable = True
        self._active_at = self._loop.time()
        self._advance()

    @property
    def is_busy(self) -> bool:
        """Whether the connection has deferred queries, and the client is reading responses."""
        return bool(self._pending) and self._is_writable

    def idle_since(self, now: float) -> float:
        """Return the time of the last activity, or `now` if the connection is busy."""
        return now if self.is_busy else self._active_at

    def is_in_use(self, now: float) -> bool:
        """Return whether the client waits for a response, or is about to send its first query."""
        is_new = self._active_at == self._opened_at and now - self._opened_at < FIRST_QUERY_S
        is_unanswered = self._pending or self._filled or self._transport.get_write_buffer_size()
        return is_new or bool(is_unanswered)

    def abort(self) -> None:
        """Close the connection immediately, discarding unsent data."""
        self._transport.abort()

    def _advance(self) -> None:
        """Process one batch of queries, then resume reading, pause or close the connection."""
        if self._is_scheduled or self._transport.is_closing():
            return
        is_drained = self._answer_batch() if self._may_answer else False
        if not is_drained or not self._may_answer:
            self._transport.pause_reading()
            if self._may_answer:
                # Yield to the event loop before the next batch.
                self._is_scheduled = True
                self._loop.call_soon(self._run_scheduled_batch)
        elif not self._has_eof:
            self._transport.resume_reading()
        elif not self._pending:
            if self._filled:
                self._listener.counters.dropped["tcp_reset"] += 1
            self._transport.close()

    @property
    def _may_answer(self) -> bool:
        return self._is_writable and len(self._pending) < self._listener.limits.tcp_pending_max

    def _run_scheduled_batch(self) -> None:
        self._is_scheduled = False
        self._advance()

    def _answer_batch(self) -> bool:
        """Respond to a batch of buffered queries. Return True if no complete query remains."""
        buffer, limits, respond = self._buffer, self._listener.limits, self._respond
        now_utc, deadline_at = time.time(), self._loop.time() + limits.batch_s
        at = 0
        answers: list[bytes] = []
        answer_bytes = answered = 0
        is_drained = False
        while True:
            skipped = min(self._to_skip, self._filled - at)
            at += skipped
            self._to_skip -= skipped
            length = int.from_bytes(buffer[at : at + LENGTH_BYTES], "big")
            size = min(length, MESSAGE_BYTES_MAX)
            end = at + LENGTH_BYTES + size
            if end > self._filled:
                is_drained = True
                break
            if (
                answered == limits.batch_queries
                or answer_bytes >= BATCH_BYTES
                or len(self._pending) >= limits.tcp_pending_max
                or self._loop.time() >= deadline_at
            ):
                break
            response = respond(bytes(buffer[at + LENGTH_BYTES : end]), now_utc)
            if response is not None:
                answers += len(response).to_bytes(LENGTH_BYTES, "big"), response
                answer_bytes += len(response)
            answered += 1
            at, self._to_skip = end, length - size
        left = self._filled - at
        buffer[:left] = buffer[at : self._filled]
        self._filled = left
        if answered:
            self._active_at = self._loop.time()
        if answers:
            self._transport.write(b"".join(answers))
        return is_drained

    def _respond(self, packet: bytes, now_utc: float) -> bytes | None:
        """Return the response to a message, or None if it is dropped or deferred."""
        try:
            response = self._listener.responder.respond_tcp(packet, now_utc, self._client)
        except Exception as error:
            response = self._listener.deferred.fail(packet, error)
        if response is None or isinstance(response, bytes):
            if query_log.is_enabled():
                query_log.log_query(packet, response, self._client, "tcp")
            return response
        task = self._listener.deferred.start(self._finish(packet, response))
        self._pending.add(task)
        task.add_done_callback(self._on_finished)
        return None

    async def _finish(self, packet: bytes, pending: Pending) -> None:
        response = await self._listener.deferred.finish(pending)
        if query_log.is_enabled():
            query_log.log_query(packet, response, self._client, "tcp")
        if not self._transport.is_closing():
            self._transport.write(len(response).to_bytes(LENGTH_BYTES, "big") + response)

    def _on_finished(self, task: asyncio.Task[None]) -> None:
        self._pending.discard(task)
        self._active_at = self._loop.time()
        self._advance()

    def _arm(self, idle_since: float) -> None:
        timeout_s = self._listener.limits.tcp_idle_timeout_s
        self._timer = self._loop.call_at(idle_since + timeout_s, self._close_if_idle)

    def _close_if_idle(self) -> None:
        """Abort the connection if the idle timeout has elapsed, otherwise restart the timer."""
        now = self._loop.time()
        idle_since = self.idle_since(now)
        if now - idle_since >= self._listener.limits.tcp_idle_timeout_s:
            self._listener.counters.dropped["tcp_idle"] += 1
            self._transport.abort()
        else:
            self._arm(idle_since)
