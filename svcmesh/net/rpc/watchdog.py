"""Detects servers that have stopped responding although their host still accepts connections.

Gossip takes several seconds to declare such a server failed. The watchdog takes about half a
second, and sends nothing unless a call is waiting or a caller asks about an unresponsive server.

| state | trigger | next state |
| --- | --- | --- |
| responsive | a watched call waits, and no data arrives for `CHECK_S` | pinged |
| pinged | no data arrives for another `CHECK_S` | unresponsive |
| pinged, unresponsive | the server responds | responsive |

A slow call does not make a server unresponsive, because the server still responds to the ping. A
server whose event loop stalls cannot be told from a hung one, so callers must use the result only
to prefer other servers, never as the sole reason to fail a request.

`Watchdog.responds` is separate from this tracking: it sends one ping on demand.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.loop.tasks import SharedTasks, cancel_and_wait
from svcmesh.net.rpc.declarations import Address, Rpc
from svcmesh.net.rpc.errors import RpcError, RpcTimeoutError
from svcmesh.net.rpc.token_context import TOKEN

CHECK_S: Final = 0.2
PING_TIMEOUT_S: Final = 2.0

OnSilence = Callable[[float], None]
"""Called every `CHECK_S` while a server is unresponsive, with the seconds of silence so far."""


class Ping(Rpc[None], frozen=True):
    """No agent handles this RPC. Every release responds immediately with `unknown-method`."""

    METHOD = "rpc.ping"
    IS_BARE = True


class Connections(Protocol):
    """The part of `RpcPool` with which the watchdog pings servers."""

    async def call[Result](
        self, to: Address, request: Rpc[Result], *, timeout_s: float
    ) -> Result: ...

    def received_bytes(self, to: Address) -> int: ...


class Watchdog:
    """Tracks which servers in the local datacenter are unresponsive."""

    def __init__(self, pool: Connections, *, transferred_at: Callable[[Address], float]) -> None:
        """`transferred_at` returns when a slow transfer to or from a server last advanced."""
        self._pool, self._transferred_at = pool, transferred_at
        self._loop = asyncio.get_running_loop()
        self._watches: dict[Address, dict[object, OnSilence | None]] = {}
        """The watched calls to each server that has a timer in `_timers`."""
        self._timers: dict[Address, asyncio.TimerHandle] = {}
        self._pings: SharedTasks[Address, None] = SharedTasks()
        self._unresponsive: set[Address] = set()

    def is_unresponsive(self, server: Address) -> bool:
        """Return whether a server is unresponsive. If so, ping it to find out if it is back."""
        if server not in self._unresponsive:
            return False
        self._start_ping(server)
        return True

    def responsive_first(self, servers: Iterable[Address]) -> list[Address]:
        """Return the servers in the given order, but with the unresponsive ones last."""
        return sorted(servers, key=self.is_unresponsive)

    def attempts(self, servers: Sequence[Address]) -> Iterator[tuple[Address, bool]]:
        """Yield the servers to try for a request, each with whether it is a last resort.

        The responsive servers come first, in the given order, and the unresponsive ones follow as
        last resorts. A server that becomes unresponsive while the caller tries it is yielded again
        as a last resort. A sole server is always a last resort.

        Do not use `wait_if_responsive` for a last resort, because the server may only be slow.
        """
        last_resorts = []
        for server in servers:
            if len(servers) > 1 and not self.is_unresponsive(server):
                yield server, False
                if server not in self._unresponsive:
                    continue
            last_resorts.append(server)
        for server in last_resorts:
            yield server, True

    def watch(self, server: Address, on_silence: OnSilence | None = None) -> Callable[[], object]:
        """Record that a call expects a prompt response. Return a function that ends the watch."""
        watches = self._watches.get(server)
        if watches is None:
            watches = self._watches[server] = {}
            self._schedule_check(server, silent_checks=0)
        key = object()
        watches[key] = on_silence
        return partial(watches.pop, key)

    async def wait[T](
        self, server: Address, call: Awaitable[T], on_silence: OnSilence | None = None
    ) -> T:
        """Await a call to `server`, checking in the meantime that the server still responds.

        While the server is unresponsive, the call keeps waiting and `on_silence` is called every
        `CHECK_S`.
        """
        end_watch = self.watch(server, on_silence)
        try:
            return await call
        finally:
            end_watch()

    async def wait_if_responsive[T](
        self, server: Address, call: Awaitable[T], *, grace_s: float = 0.0
    ) -> T:
        """Like `wait`, but cancel the call once the server is unresponsive.

        The server may be silent for at least `grace_s`.

        Raises:
            RpcTimeoutError: The server is unresponsive. The call may still be executed.
        """

        def give_up(silent_s: float) -> None:
            if silent_s >= grace_s and not timeout.expired():
                timeout.reschedule(0.0)

        try:
            async with asyncio.timeout(None) as timeout:
                return await self.wait(server, call, give_up)
        except TimeoutError as error:
            raise RpcTimeoutError(f"{join_host_port(*server)} is not responding") from error

    async def responds(self, server: Address, *, timeout_s: float) -> bool:
        """Ping a server, and return whether it responds within `timeout_s`."""
        TOKEN.set(None)
        try:
            with suppress(RpcError):
                await self._pool.call(server, Ping(), timeout_s=timeout_s)
        except SvcmeshError:
            return False
        return True

    async def close(self) -> None:
        """Cancel the timers and pings."""
        for timer in self._timers.values():
            timer.cancel()
        await cancel_and_wait(self._pings.values())

    def _schedule_check(self, server: Address, *, silent_checks: int) -> None:
        self._timers[server] = self._loop.call_later(
            CHECK_S, self._check, server, self._activity(server), silent_checks
        )

    def _activity(self, server: Address) -> tuple[int, float]:
        """Return a value that changes when the server sends data or accepts part of a large call.

        Both count, because a ping or its response may be queued behind a large frame.
        """
        return self._pool.received_bytes(server), self._transferred_at(server)

    def _check(self, server: Address, before: tuple[int, float], silent_checks: int) -> None:
        watches = self._watches[server]
        if not watches:
            del self._watches[server], self._timers[server]
            return
        if self._activity(server) != before:
            self._schedule_check(server, silent_checks=0)
            return
        # Count checks instead of time, so that a stall of this agent is not blamed on the server.
        self._schedule_check(server, silent_checks=silent_checks + 1)
        self._start_ping(server)
        if silent_checks:
            self._unresponsive.add(server)
            for on_silence in filter(None, list(watches.values())):
                on_silence((silent_checks + 1) * CHECK_S)

    def _start_ping(self, server: Address) -> None:
        self._pings.get_or_start(server, partial(self._ping, server))

    async def _ping(self, server: Address) -> None:
        if await self.responds(server, timeout_s=PING_TIMEOUT_S):
            self._unresponsive.discard(server)
        else:
            # Delay the next ping, because a refused connection fails immediately.
            await asyncio.sleep(CHECK_S)
