"""Keeps server connections open with pings, and closes those that stop responding.

Servers in use or likely to be used are pinged. Requests blocked on an unresponsive server then
fail, and new requests avoid it. Every timeout here is extended by the server's round-trip time,
and restarts while a large frame is being transferred.

A server pings the servers of a remote datacenter in turn, so that it expects a response from that
datacenter every second (`silence.py`).
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from math import inf
from typing import Final, cast

from msgspec.structs import replace

from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.cluster.wan.messages import (
    SECONDS_MAX,
    Execute,
    Link,
    Ping,
    Ticket,
    Write,
    has_no_path,
)
from svcmesh.cluster.wan.pings.paths import WanPaths
from svcmesh.cluster.wan.pings.ping_times import PingTimes
from svcmesh.cluster.wan.pings.silence import WanPath
from svcmesh.cluster.wan.routing import Router
from svcmesh.cluster.wan.server_failures import ServerAddress, ServerFailures
from svcmesh.cluster.wan.topology import SERVERS_MAX
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.events import is_set_within
from svcmesh.lib.loop.tasks import SharedTasks, cancel_and_wait
from svcmesh.lib.loop.ticks import next_tick_at
from svcmesh.net.rpc import Rpc, RpcClosedError, RpcError, RpcPool, RpcRefusedError, RpcTimeoutError
from svcmesh.net.rpc.progress import TRANSFER_S_MAX
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN

logger = logging.getLogger("wan.calls")


PING_S: Final = 2.0
WARM_SERVERS: Final = 2
"""The number of servers per remote datacenter to connect to in advance."""
PING_DOWN_S: Final = 0.5
"""The ping interval while any server is unresponsive."""
PING_IDLE_S: Final = 5.0
"""The check interval while there is no server to ping."""
PING_TIMEOUT_S: Final = 3.0
WATCHED_MAX: Final = 128
IN_USE_S: Final = 60.0
"""A server is pinged for this long after its last request has ended."""
RETRY_S: Final = 0.25
"""The delay between attempts while no server is reachable."""
TICKET_REUSE_S: Final = 5.0
"""How long the ticket from a ping is used for new writes, which saves them a round trip."""

GRACE_ROUND_TRIPS: Final = 4
"""The round trips added to a timeout: one for the call, and three for TCP to repair a loss."""
UNMEASURED_S: Final = 0.5
"""The round-trip time assumed for a remote server that neither gossip nor TCP has measured."""
ROUND_TRIP_S_MAX: Final = 3.0


class KeepaliveMonitor:
    """Calls and pings the servers that this agent uses, and tracks which are unresponsive."""

    def __init__(
        self,
        pool: RpcPool,
        router: Router,
        counters: Counter[str],
        ping_times: PingTimes | None,
    ) -> None:
        self._ping_times = ping_times
        self._pool, self._router, self._counters = pool, router, counters
        self.is_local_token: Callable[[str], Awaitable[bool]] | None = None
        """Tests the secret ID of an ACL token. Set only on servers with ACLs."""
        self._loop = asyncio.get_running_loop()
        self._losses = ServerFailures()
        self._used_at: dict[ServerAddress, float] = {}
        self._calls_in_progress: Counter[ServerAddress] = Counter()
        self._is_used = asyncio.Event()
        self._pings: SharedTasks[ServerAddress, None] = SharedTasks()
        self._measured_s: BoundedDict[ServerAddress, float] = BoundedDict(SERVERS_MAX)
        """The round-trip time to each server, measured when connecting and before each ping."""
        self._tickets: BoundedDict[ServerAddress, tuple[float, Ticket]] = BoundedDict(SERVERS_MAX)
        """When each server was last pinged successfully, and the ticket that it returned."""
        self._answered_at: BoundedDict[ServerAddress, float] = BoundedDict(SERVERS_MAX)
        """When each server last responded to a periodic ping. A failure does not clear this."""
        self._pinged_at: BoundedDict[ServerAddress, float] = BoundedDict(SERVERS_MAX)
        self.paths: Final = WanPaths(pool)

    async def try_servers[T](
        self,
        list_targets: Callable[[], Sequence[ServerAddress]],
        attempt: Callable[[Sequence[ServerAddress]], Awaitable[T]],
        ends_at: float,
    ) -> T:
        """Run `attempt` on the listed servers, with the recently unresponsive ones last.

        If it raises UnreachableError, it is repeated while a server may merely be busy. The
        servers are listed again each time, because gossip may have announced a new server.

        Raises:
            UnreachableError: There are no targets, or all are down (`wan/server_failures.py`).
        """
        while True:
            targets = list_targets()
            try:
                return await attempt(self._losses.in_order(targets, now=self._loop.time()))
            except UnreachableError:
                now = self._loop.time()
                if now + RETRY_S >= ends_at or not self._losses.may_return(targets, now=now):
                    raise
            await asyncio.sleep(RETRY_S)

    def down(self, targets: Sequence[ServerAddress]) -> Collection[ServerAddress]:
        """Return those of `targets` that have recently failed to respond."""
        return self._losses.among(targets, self._loop.time())

    def has_answered(self, to: ServerAddress, *, since: float) -> bool:
        """Return whether a server has responded to a ping after a time of the event loop."""
        return self._answered_at.get(to, -inf) > since

    def note_down(self, to: ServerAddress) -> None:
        """Record that a server failed to respond to a request."""
        self._counters["servers_skipped"] += 1
        self._note_loss(to)

    def link(self, to: ServerAddress) -> Link:
        """Measure the path to a server."""
        self._measure(to)
        idle_s = self._loop.time() - self._pool.transferred_at(*to)
        return Link(self.round_trip_s(to), min(idle_s, SECONDS_MAX))

    def round_trip_s(self, to: ServerAddress) -> float:
        """Return the round-trip time to a server as last measured, without a system call."""
        # The distance ignores queues, and TCP's estimate is too low if a proxy is in between.
        distance_s = self._router.distance_s(to)
        if distance_s < inf:
            round_trip_s = max(distance_s, self._measured_s.get(to, 0.0))
        else:
            round_trip_s = self._measured_s.get(to, UNMEASURED_S)
        return min(round_trip_s, ROUND_TRIP_S_MAX)

    async def use[Result](
        self, to: ServerAddress, request: Rpc[Result], *, timeout_s: float
    ) -> Result:
        """Send an RPC with `call`, and ping the server during the RPC and for `IN_USE_S` after it.

        A server in the local datacenter gets up to `TRANSFER_S_MAX` beyond `timeout_s`, provided
        that it responds to pings. That server forwards the request and enforces `timeout_s` itself,
        because only it can observe the link to the remote datacenter.
        """
        self._calls_in_progress[to] += 1
        self._is_used.set()
        stays_in_use = True
        try:
            grace_s = 0.0 if to.datacenter else TRANSFER_S_MAX
            answer = await self.call(to, request, timeout_s=timeout_s, grace_s=grace_s)
        except RpcError as error:
            # In an outage, a read tries every local server. That is no reason to ping them all.
            stays_in_use = not has_no_path(to, error)
            raise
        finally:
            self._calls_in_progress[to] -= 1
            if stays_in_use:
                self._used_at[to] = self._loop.time()
        self._losses.end(to)
        return answer

    async def call[Result](
        self, to: ServerAddress, request: Rpc[Result], *, timeout_s: float, grace_s: float = 0.0
    ) -> Result:
        """Call an RPC method on a server, without starting to ping it; see `RpcPool.call`.

        Connecting and round trips do not count toward `timeout_s`.

        Every call to another datacenter passes through here, and carries the current ACL token. As
        in Consul, a local token is replaced by the anonymous one, so its secret stays here. So is
        every token without TLS.
        """
        token, is_local = TOKEN.get(), self.is_local_token
        if (
            to.datacenter
            and token
            and token != ANONYMOUS
            and (not self._pool.sends_tokens_remotely or (is_local and await is_local(token)))
        ):
            token = ANONYMOUS
            if isinstance(request, Execute | Write):
                request = cast("Rpc[Result]", replace(request, is_token_withheld=True))
        await self._connect(to)
        grace_s += GRACE_ROUND_TRIPS * self.round_trip_s(to)
        with TOKEN.set(token):
            return await self._pool.call(
                to.address, request, timeout_s=timeout_s, datacenter=to.datacenter, grace_s=grace_s
            )

    async def ticket(self, to: ServerAddress) -> Ticket:
        """Return a recent ticket from a remote server.

        Raises:
            SvcmeshError: The ping failed; see `RpcPool.call`.
        """
        pinged_at, ticket = self._tickets.get(to, (-inf, None))
        if ticket is not None and self._loop.time() - pinged_at < TICKET_REUSE_S:
            return ticket
        return await self._fetch_ticket(to)

    def discard_ticket(self, to: ServerAddress) -> None:
        """Make the next write to a server fetch a new ticket."""
        self._tickets.pop(to, None)

    async def run(self) -> None:
        """Ping servers until canceled."""
        try:
            while True:
                remote = self._router.remote_servers()
                self.paths.update(remote)
                used = self._in_use()
                if not (used or remote or self._losses):
                    await self._next_use()
                    continue
                for name, servers in remote.items():
                    self._ping_datacenter(self.paths[name], servers)
                for to in filter(self._is_due, used[:WATCHED_MAX]):
                    self._start_ping(to)
                pause_s = PING_S / WARM_SERVERS if remote else PING_S
                await asyncio.sleep(PING_DOWN_S if self._losses else pause_s)
        finally:
            await cancel_and_wait(self._pings.values())

    def _ping_datacenter(self, path: WanPath, servers: Sequence[ServerAddress]) -> None:
        """Ping at least one of a datacenter's nearest servers, or all if those do not respond.

        This server thus knows before a request arrives whether it has a path.
        """
        nearest = servers[:WARM_SERVERS]
        path.note_ping(servers, min(map(self.round_trip_s, nearest), default=0.0))
        needs_all = path.is_overdue or len(self.down(nearest)) == WARM_SERVERS
        watched = servers[:WATCHED_MAX] if needs_all else nearest
        idle = [to for to in watched if to not in self._pings]
        idle.sort(key=lambda to: self._pinged_at.get(to, -inf))
        for to in idle:
            if needs_all or to == idle[0] or self._is_due(to):
                self._start_ping(to)

    def _is_due(self, to: ServerAddress) -> bool:
        # A timer can fire slightly early.
        is_recent = self._loop.time() - self._pinged_at.get(to, -inf) < 0.9 * PING_S
        return bool(self._losses) or not is_recent

    def _start_ping(self, to: ServerAddress) -> None:
        # Each server is pinged on its own, so a busy link does not delay the other pings.
        self._pinged_at[to] = self._loop.time()
        self._pings.get_or_start(to, partial(self._ping, to))

    def _in_use(self) -> list[ServerAddress]:
        now = self._loop.time()
        self._used_at = {to: at for to, at in self._used_at.items() if now - at < IN_USE_S}
        self._calls_in_progress = +self._calls_in_progress  # Drops the counts of 0.
        self._losses.forget(now=now)
        return list(dict.fromkeys([*self._calls_in_progress, *self._used_at]))

    async def _next_use(self) -> None:
        """Wait until a server is used, or until the next idle check is due."""
        self._is_used.clear()
        now = self._loop.time()
        await is_set_within(self._is_used, next_tick_at(PING_IDLE_S, now=now) - now)

    async def _connect(self, to: ServerAddress) -> None:
        if not self._pool.is_connected(*to):
            expected_s = self.round_trip_s(to)
            await self._pool.connect(to.address, datacenter=to.datacenter, round_trip_s=expected_s)
            self._measure(to)
        elif to not in self._measured_s:
            self._measure(to)

    def _measure(self, to: ServerAddress) -> None:
        """Read the round-trip time from the TCP connection to a server, if there is one."""
        if measured_s := self._pool.round_trip_s(*to):
            self._measured_s[to] = measured_s

    async def _fetch_ticket(self, to: ServerAddress) -> Ticket:
        self._measure(to)
        ticket = await self.call(to, Ping(), timeout_s=PING_TIMEOUT_S)
        self._tickets[to] = (self._loop.time(), ticket)
        return ticket

    async def _ping(self, to: ServerAddress) -> None:
        received_bytes = 0
        try:
            await self._connect(to)
            received_bytes = self._pool.received_bytes(*to)
            sent_at = self._loop.time()
            await self._fetch_ticket(to)
        except RpcTimeoutError:
            if self._pool.received_bytes(*to) > received_bytes:
                # The response may be queued behind many others. The next ping decides.
                return
            # Dropping the connection makes its pending requests fail or move to another server.
            logger.warning("server %s did not respond to a ping: closing its connection", to)
            self._note_loss(to)
            self._pool.drop(to.address)
        except RpcRefusedError, RpcClosedError, RpcError, DecodeError:
            # The next ping reconnects. An RpcError means that the peer cannot serve these RPCs.
            self._note_loss(to)
        else:
            self._losses.end(to)
            self.paths.note_response(to.datacenter)
            self._answered_at[to] = now = self._loop.time()
            if self._ping_times is not None:
                self._ping_times.add(to, now - sent_at, now=now)

    def _note_loss(self, to: ServerAddress) -> None:
        self._losses.note(to, now=self._loop.time())
        self.discard_ticket(to)
