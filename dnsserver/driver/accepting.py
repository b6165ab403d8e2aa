"""Accepts connections on a listening socket, and pauses while that is impossible.

`asyncio.Server` logs a traceback and schedules a retry for every failed `accept` of a batch. A
process without free file descriptors then spends its time on writing its log.
"""

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

from dnsserver.driver.system import set_no_delay

ACCEPTS_MAX: Final = 32
"""Maximum connections accepted per event loop iteration. Thousands may arrive together."""
ACCEPT_ITERATIONS: Final = 3
"""Event loop iterations that asyncio needs to set up a newly accepted connection."""
PAUSE_S: Final = 0.25
WARNING_INTERVAL_S: Final = 60.0


class Acceptor:
    """Owns a bound stream socket, and calls `protocol_factory` for each of its connections.

    Up to `backlog` connections can queue in the kernel. A transport's "peername" is None if its
    peer has already reset the connection.
    """

    def __init__(
        self,
        protocol_factory: Callable[[], asyncio.BaseProtocol],
        listening: socket.socket,
        *,
        backlog: int,
        logger: logging.Logger,
        tls: ssl.SSLContext | None = None,
        handshake_timeout_s: float | None = None,
    ) -> None:
        self.listening = listening
        self._protocol_factory, self._logger, self._tls = protocol_factory, logger, tls
        self._handshake_timeout_s = None if tls is None else handshake_timeout_s
        self._loop = asyncio.get_running_loop()
        self._connecting: set[asyncio.Task[None]] = set()
        self._pause: asyncio.TimerHandle | None = None
        self._warned_at = -inf
        listening.setblocking(False)
        listening.listen(backlog)
        self._resume()

    async def close(self) -> None:
        """Close the socket, and wait until the accepted connections have their protocols."""
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self.listening)
        self.listening.close()
        for _ in range(ACCEPT_ITERATIONS):
            await asyncio.sleep(0)

    def _resume(self) -> None:
        self._loop.add_reader(self.listening, self._accept_batch)

    def _accept_batch(self) -> None:
        for _ in range(ACCEPTS_MAX):
            try:
                sock, _ = self.listening.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:
                self._pause_after(error)
                return
            task = self._loop.create_task(self._connect(sock))
            self._connecting.add(task)
            task.add_done_callback(self._connecting.discard)

    def _pause_after(self, error: OSError) -> None:
        self._loop.remove_reader(self.listening)
        self._pause = self._loop.call_later(PAUSE_S, self._resume)
        if self._loop.time() - self._warned_at >= WARNING_INTERVAL_S:
            self._warned_at = self._loop.time()
            address = self.listening.getsockname()
            place = f"port {address[1]}" if isinstance(address, tuple) else address
            self._logger.warning("cannot accept connections on %s: %s", place, error.strerror)

    async def _connect(self, sock: socket.socket) -> None:
        set_no_delay(sock)
        # The peer may disconnect or fail the TLS handshake. The transport then closes the socket.
        with suppress(OSError):
            await self._loop.connect_accepted_socket(
                self._protocol_factory,
                sock,
                ssl=self._tls,
                ssl_handshake_timeout=self._handshake_timeout_s,
            )
