"""The HTTP server's listeners, periodic timeout checks and graceful shutdown."""

import asyncio
import logging
import ssl
import time
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from svcmesh.errors import ConfigError
from svcmesh.lib.loop.accepting import start_accepting, stop_accepting
from svcmesh.lib.loop.ticks import next_tick_at
from svcmesh.net.http.connection import Connection, FastPathLookup, GetObserver, ServerContext
from svcmesh.net.http.limits import (
    BACKLOG,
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
        )
        self._connect = partial(Connection, self._shared)
        self._unix_sockets = unix_sockets
        self._tls, self._handshake_timeout_s = tls, handshake_timeout_s
        self._listeners: list[asyncio.Server] = []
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
        self._check_periodically()
        bound: list[tuple[str, int]] = []
        try:
            for address in addresses:
                listener = await self._listen(address, addresses)
                self._listeners.append(listener)
                if isinstance(address, TcpAddress):
                    bound.append(listener.sockets[0].getsockname()[:2])
        except (OSError, ConfigError):
            await self.close()
            raise
        return bound

    async def _listen(
        self, address: ListenAddress, others: Sequence[ListenAddress]
    ) -> asyncio.Server:
        if isinstance(address, UnixAddress):
            sock = listening_unix_socket(address, self._unix_sockets)
            self._unix_paths.append(address.path)
            return await start_accepting(self._connect, sock, backlog=BACKLOG)
        assert self._tls is not None or not address.is_tls
        return await start_accepting(
            self._connect,
            listening_tcp_socket(address, others),
            backlog=BACKLOG,
            tls=self._tls if address.is_tls else None,
            handshake_timeout_s=self._handshake_timeout_s,
        )

    async def close(self) -> None:
        """Stop listening, let responses in progress finish, and close all connections.

        Connections are aborted after `SHUTDOWN_S`. Release blocking queries before calling this.
        """
        await stop_accepting(self._listeners)
        self._listeners.clear()
        for path in self._unix_paths:
            path.unlink(missing_ok=True)
        self._unix_paths.clear()
        if self._check_timer is not None:
            self._check_timer.cancel()
        loop, connections = asyncio.get_running_loop(), self._shared.connections
        for connection in [*connections]:
            connection.close_gracefully()
        ends_at = loop.time() + SHUTDOWN_S
        while connections:
            if loop.time() >= ends_at:
                for connection in connections:
                    connection.abort()
            await asyncio.sleep(SHUTDOWN_POLL_S)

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
