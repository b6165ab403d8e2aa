"""The asyncio DNS server, which listens on UDP and TCP on one or more addresses.

No input stops the server. Dropped packets and connections are counted.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from random import Random, SystemRandom
from typing import Final, Self

from dnsserver.config import DnsConfig, ServerLimits
from dnsserver.counters import DnsCounters
from dnsserver.directory.directory import Directory
from dnsserver.driver.binding import Address, Bind, bind_pair, bind_socket, is_dual_stack
from dnsserver.driver.deferred import DeferredResolver
from dnsserver.driver.recursion import Failure, Recursors
from dnsserver.driver.tcp import TcpConnection, TcpListener
from dnsserver.driver.udp import UdpListener
from dnsserver.errors import DnsConfigError, DnsServerError
from dnsserver.responder.ratelimit import RateLimiter
from dnsserver.responder.responder import QueryObserver, Responder

DRAIN_POLL_S: Final = 0.005


class DnsServer:
    """A DNS server that answers UDP and TCP queries from a `Directory`.

    It can be constructed outside an event loop, but `start` and `close` must run on the same loop.
    It can be restarted after `close`. The end of an `async with` block closes it.
    """

    def __init__(
        self,
        directory: Directory,
        config: DnsConfig,
        *,
        rng: Random | None = None,
        limits: ServerLimits | None = None,
        observer: QueryObserver | None = None,
        on_unresolved: Callable[[bytes], None] = lambda _: None,
    ) -> None:
        """Create the server without listening. `rng` shuffles records and must not be shared.

        See `Responder` for `on_unresolved` and `observer`.
        """
        if not hasattr(directory, "service"):
            raise DnsConfigError(
                "directory: expected a MemoryDirectory or another Directory, "
                f"got {type(directory).__name__}"
            )
        self._on_unresolved = on_unresolved
        self.counters = DnsCounters()
        self._directory, self._rng, self._observer = directory, rng or Random(), observer
        self._deferred = DeferredResolver()
        self._udp: list[UdpListener] = []
        self._tcp: list[TcpListener] = []
        self._connections: set[TcpConnection] = set()
        self._recursors: Recursors | None = None
        self._close_lock = asyncio.Lock()
        """Keeps a slow `close` from discarding listeners that were started after a second one."""
        self.reconfigure(config, limits or ServerLimits())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def addresses(self) -> tuple[Address, ...]:
        """The listening addresses, with the actual port where port 0 was requested."""
        return tuple(listener.address for listener in self._udp)

    @property
    def recursor_failures(self) -> Sequence[Failure]:
        """The recursors that are down, each with the time and reason of its failure."""
        return () if self._recursors is None else self._recursors.failures

    def reconfigure(self, config: DnsConfig, limits: ServerLimits) -> None:
        """Apply new settings to subsequent queries, and clear the caches."""
        self._config, self._limits = config, limits
        if self._recursors is None or self._recursors.config != config.recursors:
            if self._recursors is not None:
                self._recursors.close()
            self._recursors = Recursors(config.recursors, self.counters, SystemRandom())
        self._responder = Responder(
            self._directory,
            config,
            self.counters,
            self._rng,
            self._recursors,
            self._on_unresolved,
            self._observer,
        )
        self.clear_recursor_cache()
        self._deferred.configure(self._responder, self._recursors)
        self._limiter = (
            RateLimiter(limits.responses_per_s, limits.slip) if limits.responses_per_s else None
        )
        for udp in self._udp:
            udp.configure(self._responder, limits, self._limiter)
        for tcp in self._tcp:
            tcp.configure(self._responder, limits)

    def clear_responses(self) -> None:
        """Discard the cached responses from the directory. The recursor cache is kept."""
        self._responder.clear_cache()

    def clear_recursor_cache(self) -> None:
        if self._recursors is not None:
            self._recursors.reset_cache(is_enabled=self._config.enable_recursor_cache)
        # The responder keeps copies of recent responses from the recursor cache.
        self._responder.clear_cache()

    async def start(self, addresses: Sequence[Address], *, bind: Bind = bind_socket) -> None:
        """Listen on UDP and TCP at each (IP, port).

        Port 0 selects a port that is free for both. `::` accepts both IPv4 and IPv6, unless
        `addresses` also contains an IPv4 address, in which case it accepts only IPv6. `bind` can
        provide sockets that are already bound, such as those of a previous process.

        Raises:
            DnsBindError: An address cannot be bound. No socket is left open.
            DnsConfigError: `addresses` is not a sequence of (IP, port) pairs.
            DnsServerError: The server is already running.
        """
        if self._udp:
            raise DnsServerError("the server is already running; call close first")
        if not all(map(_is_address, addresses)):
            raise DnsConfigError(
                f"addresses: expected a list such as [('127.0.0.1', 8600)], got {addresses!r}"
            )
        if self._recursors is None:  # `close` discarded them.
            self.reconfigure(self._config, self._limits)
        try:
            for address in addresses:
                is_dual = is_dual_stack(address, addresses)
                await self._listen(*bind_pair(address, bind, is_dual=is_dual))
        except BaseException:
            await self.close()
            raise

    async def drain(self, within_s: float, *, has_successor: bool = False) -> None:
        """Finish the queries in progress, before `close`. After `within_s`, they get SERVFAIL.

        If `has_successor`, another process will read the same sockets, and new queries are left for
        it. Otherwise, UDP queries are answered until `close`, because they would be lost.
        """
        if has_successor:
            for udp in self._udp:
                udp.stop_reading()
        await asyncio.gather(*(tcp.close() for tcp in self._tcp))
        loop, started = asyncio.get_running_loop(), self._deferred.in_progress()
        deadline_at = loop.time() + within_s
        while (now := loop.time()) < deadline_at:
            is_tcp_in_use = any(connection.is_in_use(now) for connection in self._connections)
            if not is_tcp_in_use and all(task.done() for task in started):
                break
            await asyncio.sleep(DRAIN_POLL_S)
        await self._deferred.give_up()

    async def close(self) -> None:
        """Stop listening and close all connections. Does nothing if the server is not running.

        If a call is canceled, the next one finishes its work.
        """
        async with self._close_lock:
            for udp in self._udp:
                udp.close()
            # Close the listeners first, so that just-accepted connections are aborted too.
            await asyncio.gather(*(tcp.close() for tcp in self._tcp))
            for connection in self._connections:
                connection.abort()
            await self._deferred.close()
            if self._recursors is not None:
                self._recursors.close()
                self._recursors = None
            self._udp, self._tcp = [], []

    async def _listen(self, udp_socket: socket.socket, tcp_socket: socket.socket) -> None:
        responder, deferred, counters = self._responder, self._deferred, self.counters
        self._udp.append(
            UdpListener(udp_socket, responder, deferred, counters, self._limits, self._limiter)
        )
        tcp = TcpListener(responder, deferred, counters, self._limits, self._connections)
        self._tcp.append(tcp)
        await tcp.listen(tcp_socket)


def _is_address(value: object) -> bool:
    match value:
        case (str(), int()):
            return True
        case _:
            return False
