"""The HTTP server's listeners, periodic timeout checks and graceful shutdown."""

import asyncio
import logging
import socket
import ssl
import time
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

from dnsserver.driver.accepting import Acceptor
from svcmesh.errors import ConfigError
from svcmesh.lib.kept_sockets import KEPT_SOCKETS
from svcmesh.lib.loop.accepting import accept_queued
from svcmesh.lib.loop.ticks import next_tick_at
from svcmesh.lib.loop.time_slicing import TimeSlicer
from svcmesh.lib.system import has_peer_closed
from svcmesh.net.http.connection import (
    Connection,
    FastPathBuilder,
    FastPathLookup,
    GetObserver,
    ServerContext,
)
from svcmesh.net.http.limits import (
    BACKLOG,
    LAST_REQUEST_S,
    SHUTDOWN_S,
    TIMEOUT_CHECK_BATCH,
    TIMEOUT_CHECK_S,
    ConnectionLimiter,
)
from svcmesh.net.http.listeners import (
    ListenAddress,
    TcpAddress,
    UnixAddress,
    listening_tcp_socket,
    listening_unix_socket,
)
from svcmesh.net.http.messages import Request, RequestHandler
from svcmesh.net.http.settings import UnixSocketSettings
from svcmesh.net.http.writing import date_line

logger = logging.getLogger("http")

SHUTDOWN_POLL_S: Final = 0.01


class HttpServer:
    """An HTTP/1.1 server that accepts connections and passes their requests to `handle`."""

    def __init__(
        self,
        handle: RequestHandler,
        fast_path: FastPathLookup,
        *,
        slow_path_headers: frozenset[str] = frozenset(),
        hosts: Collection[bytes] | None = None,
        has_tokens: bool = False,
        limiter: ConnectionLimiter,
        headers: Mapping[str, str],
        unix_sockets: UnixSocketSettings,
        tls: ssl.SSLContext | None = None,
        handshake_timeout_s: float | None = None,
        on_get: GetObserver = lambda _target, _client: None,
        build_fast: FastPathBuilder | None = None,
    ) -> None:
        """Create the server without listening yet.

        Args:
            handle: Produces the response to a request.
            fast_path: Returns the cached response to a simple GET, or None.
            slow_path_headers: Lowercase names of headers that rule out the fast path.
            hosts: The `Host` values that loopback clients may use on the fast path. None allows
                any.
            has_tokens: Whether the request's ACL token is part of the fast path key.
            limiter: Limits the number of connections.
            headers: Added to every response.
            unix_sockets: The owner and mode of Unix sockets.
            tls: The context for addresses that serve TLS.
            handshake_timeout_s: The timeout of TLS handshakes.
            on_get: Observes every GET request, including those on the fast path.
            build_fast: May build the response to a simple GET for which `fast_path` has none.
        """
        self._shared = ServerContext(
            handle,
            fast_path,
            slow_path_headers,
            hosts,
            limiter,
            headers,
            has_tokens=has_tokens,
            on_get=on_get,
            build_fast=build_fast,
        )
        self._connect = partial(Connection, self._shared)
        self._unix_sockets = unix_sockets
        self._tls, self._handshake_timeout_s = tls, handshake_timeout_s
        self._handshake_began_at = -inf
        """When the last TLS connection was accepted. During its handshake, it is not tracked."""
        self._listeners: list[Acceptor] = []
        self._unix_paths: list[Path] = []
        self._check_timer: asyncio.TimerHandle | None = None
        self._unchecked: list[Connection] = []
        """Connections whose timeouts have not yet been checked in this round."""

    async def start(self, addresses: Sequence[ListenAddress]) -> list[tuple[str, int]]:
        """Listen on all addresses, and return the bound host and port of each TCP listener.

        After an error, the server is not listening on any address.

        Raises:
            OSError: An address cannot be bound.
            ConfigError: The owner or mode of a Unix socket cannot be set.
        """
        self._shared.is_draining = False
        self._check_periodically()
        bound: list[tuple[str, int]] = []
        try:
            for address in addresses:
                listener = await self._listen(address, addresses)
                self._listeners.append(listener)
                if isinstance(address, TcpAddress):
                    bound.append(listener.listening.getsockname()[:2])
        except OSError, ConfigError:
            await self.close()
            raise
        return bound

    async def _listen(self, address: ListenAddress, others: Sequence[ListenAddress]) -> Acceptor:
        if isinstance(address, UnixAddress):
            sock = listening_unix_socket(address, self._unix_sockets)
            self._unix_paths.append(address.path)
        else:
            sock = listening_tcp_socket(address, others)
        if isinstance(address, TcpAddress) and address.is_tls:
            assert self._tls is not None
            # A client that has gone away while it was queued cannot have finished its handshake.
            return Acceptor(
                self._connect_tls,
                sock,
                backlog=BACKLOG,
                logger=logger,
                tls=self._tls,
                handshake_timeout_s=self._handshake_timeout_s,
            )
        try:
            await accept_queued(self._connect, sock, backlog=BACKLOG, admit=_is_still_wanted)
        except BaseException:
            sock.close()
            raise
        return Acceptor(self._connect, sock, backlog=BACKLOG, logger=logger)

    def _connect_tls(self) -> Connection:
        self._handshake_began_at = asyncio.get_running_loop().time()
        return self._connect()

    async def drain(self) -> None:
        """Like `close`, but first wait briefly for the requests that clients are about to send.

        A client cannot tell whether a request was executed if the connection closes at the same
        moment. After a response with `Connection: close`, it connects again instead.
        """
        await self._stop_accepting()
        loop, connections = asyncio.get_running_loop(), self._shared.connections
        ends_at = loop.time() + LAST_REQUEST_S
        while (now := loop.time()) < ends_at and (
            now - self._handshake_began_at < LAST_REQUEST_S
            or any(connection.may_send_request(now) for connection in connections)
        ):
            await self._pause()
        await self.close()

    async def close(self) -> None:
        """Stop listening, let responses in progress finish, and close all connections.

        Blocking queries return their current result. After `SHUTDOWN_S`, connections are aborted
        and writes are canceled.
        """
        await self._stop_accepting()
        if self._check_timer is not None:
            self._check_timer.cancel()
        loop, connections = asyncio.get_running_loop(), self._shared.connections
        for connection in [*connections]:
            connection.close_gracefully()
        ends_at = loop.time() + SHUTDOWN_S
        while connections or (self._shared.abandoned_writes and loop.time() < ends_at):
            if loop.time() >= ends_at:
                for connection in connections:
                    connection.abort()
            await self._pause()
        for write in self._shared.abandoned_writes:
            write.cancel()

    async def end_blocking_queries(self) -> None:
        """Make the blocking queries return their current result, and wait briefly for that."""
        repeated = await self._stop_waiting()
        loop = asyncio.get_running_loop()
        ends_at = loop.time() + LAST_REQUEST_S
        while repeated and loop.time() < ends_at:
            await asyncio.sleep(SHUTDOWN_POLL_S)
            repeated = [(one, request) for one, request in repeated if one.current is request]

    async def _stop_accepting(self) -> None:
        listeners, self._listeners = self._listeners, []
        await asyncio.gather(*(listener.close() for listener in listeners))
        if not KEPT_SOCKETS.are_held:
            for path in self._unix_paths:
                path.unlink(missing_ok=True)
        self._unix_paths.clear()
        self._shared.is_draining = True
        for connection in self._shared.connections:
            connection.close_after_response()

    async def _pause(self) -> None:
        await self._stop_waiting()
        await asyncio.sleep(SHUTDOWN_POLL_S)

    async def _stop_waiting(self) -> list[tuple[Connection, Request]]:
        """Repeat each blocking query without its wait. Return the unfinished repetitions."""
        busy = [(one, one.current) for one in self._shared.connections if one.current is not None]
        # A task that is canceled before its first step would leave its handler unawaited.
        await asyncio.sleep(0)
        repeated, slicer = [], TimeSlicer()
        for connection, request in busy:
            connection.stop_waiting(request)
            if (current := connection.current) is not None and current is not request:
                repeated.append((connection, current))
            if slicer.should_pause:
                await slicer.pause()
        return repeated

    def active_requests(self) -> list[Request]:
        """Return the requests that are being handled, at most one per connection."""
        requests = [connection.current for connection in self._shared.connections]
        return [request for request in requests if request is not None]

    def check_timeouts(self, now: float) -> None:
        """Refresh the cached time and check the next batch of connections for timeouts.

        `now` is the event loop's time.
        """
        self._shared.now, self._shared.date = now, date_line(time.time())
        self._shared.logs_requests = logger.isEnabledFor(logging.DEBUG)
        connections = self._shared.connections
        if not self._unchecked:
            self._unchecked = [*connections]
        batch, self._unchecked = (
            self._unchecked[:TIMEOUT_CHECK_BATCH],
            self._unchecked[TIMEOUT_CHECK_BATCH:],
        )
        for connection in batch:
            if connection in connections:
                connection.check_timeouts(now)

    def _check_periodically(self) -> None:
        loop = asyncio.get_running_loop()
        now = loop.time()
        self.check_timeouts(now)
        self._check_timer = loop.call_at(
            next_tick_at(TIMEOUT_CHECK_S, now=now), self._check_periodically
        )


def _is_still_wanted(sock: socket.socket) -> bool:
    """Return False for a write whose client has closed the connection while it was queued.

    The client has timed out, and may have sent a newer write elsewhere. A read is harmless, and a
    client such as netcat closes its side of the connection but still waits for the response.
    """
    return not has_peer_closed(sock) or sock.recv(4, socket.MSG_PEEK) == b"GET "
