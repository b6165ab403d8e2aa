"""Keeps server connections open with pings, and closes those that stop responding.

Servers in use or likely to be used are pinged. Requests blocked on an unresponsive server then
fail, and new requests avoid it.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from svcmesh.cluster.wan.server_failures import ServerAddress, ServerFailures
from svcmesh.lib.loop.events import is_set_within
from svcmesh.lib.loop.ticks import next_tick_at
from svcmesh.net.rpc import (
    Body,
    RpcClosedError,
    RpcError,
    RpcPool,
    RpcRefusedError,
    RpcTimeoutError,
)

logger = logging.getLogger("wan.calls")

PING: Final = "dc.ping"
PING_S: Final = 2.0
PING_DOWN_S: Final = 0.5
"""The ping interval while any server is unresponsive."""
PING_IDLE_S: Final = 5.0
"""The check interval while there is no server to ping."""
PING_TIMEOUT_S: Final = 3.0
WATCHED_MAX: Final = 128
IN_USE_S: Final = 60.0
"""A server is pinged for this long after its last request."""


class KeepaliveMonitor:
    """Pings the servers that this agent uses, and tracks which are unresponsive.

    `likely` returns servers to ping before they are first used.
    """

    def __init__(
        self, pool: RpcPool, likely: Callable[[], Sequence[ServerAddress]], counters: Counter[str]
    ) -> None:
        self._pool, self._likely, self._counters = pool, likely, counters
        self._loop = asyncio.get_running_loop()
        self._losses = ServerFailures()
        self._used_at: dict[ServerAddress, float] = {}
        self._is_used = asyncio.Event()

    def in_order(self, targets: Sequence[ServerAddress]) -> Sequence[ServerAddress]:
        """Return `targets` with the recently unresponsive servers last.

        Raises:
            UnreachableError: There are no targets, or all are known to be down (see
                `ServerFailures.in_order`).
        """
        return self._losses.in_order(targets, now=self._loop.time())

    def may_return(self, targets: Sequence[ServerAddress]) -> bool:
        """Return whether all targets are unresponsive, but one of them for less than `HOLD_S`.

        Such a server may only be busy, so a retry is worthwhile.
        """
        return self._losses.may_return(targets, now=self._loop.time())

    def note_down(self, to: ServerAddress) -> None:
        """Record that a server failed to respond to a request."""
        self._counters["servers_skipped"] += 1
        self._note_loss(to)

    async def use(self, to: ServerAddress, method: str, body: Body, *, timeout_s: float) -> Body:
        """Call an RPC method like `call`, and ping the server for the next `IN_USE_S`."""
        self._used_at[to] = self._loop.time()
        self._is_used.set()
        answer = await self.call(to, method, body, timeout_s=timeout_s)
        self._losses.end(to)
        return answer

    async def call(self, to: ServerAddress, method: str, body: Body, *, timeout_s: float) -> Body:
        """Call an RPC method on a server, without starting to ping it; see `RpcPool.call`."""
        return await self._pool.call(
            to.address, method, body, timeout_s=timeout_s, datacenter=to.datacenter
        )

    async def run(self) -> None:
        """Ping servers until canceled."""
        while True:
            now = self._loop.time()
            self._used_at = {to: at for to, at in self._used_at.items() if now - at < IN_USE_S}
            self._losses.forget(now=now)
            watched = dict.fromkeys([*self._used_at, *self._likely()])
            if not watched and not self._losses:
                await self._next_use()
                continue
            await asyncio.gather(*(self._ping(to) for to in islice(watched, WATCHED_MAX)))
            await asyncio.sleep(PING_DOWN_S if self._losses else PING_S)

    async def _next_use(self) -> None:
        """Wait until a server is used, or until the next idle check is due."""
        self._is_used.clear()
        now = self._loop.time()
        await is_set_within(self._is_used, next_tick_at(PING_IDLE_S, now=now) - now)

    async def _ping(self, to: ServerAddress) -> None:
        try:
            await self.call(to, PING, None, timeout_s=PING_TIMEOUT_S)
        except RpcRefusedError:
            self._note_loss(to)
        except RpcTimeoutError:
            # Dropping the connection makes its pending requests fail or move to another server.
            logger.warning("server %s did not respond to a ping: closing its connection", to)
            self._note_loss(to)
            self._pool.drop(to.address)
        except (RpcClosedError, RpcError):
            # The next ping reconnects. An RpcError means that the peer cannot serve these RPCs.
            self._note_loss(to)
        else:
            self._losses.end(to)

    def _note_loss(self, to: ServerAddress) -> None:
        self._losses.note(to, now=self._loop.time())
