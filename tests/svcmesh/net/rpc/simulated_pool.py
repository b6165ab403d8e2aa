"""A fake RPC pool with a real watchdog, whose servers can hang. It works in virtual time."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, cast

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.callbacks import Done, resolve_future
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc import (
    Address,
    Rpc,
    RpcClosedError,
    RpcError,
    RpcPool,
    RpcRefusedError,
    RpcTimeoutError,
)
from svcmesh.net.rpc.watchdog import Ping, Watchdog
from tests.svcmesh.net.rpc.wire import on_the_wire

ROUND_TRIP_S = 0.001


class SimulatedPool:
    """Delivers calls to `handle(host, method, body)`. A hung host handles them once it resumes."""

    def __init__(self, handle: Callable[[str, str, Any], Awaitable[object]]) -> None:
        self.watchdog = Watchdog(cast("RpcPool", self), transferred_at=lambda _: 0.0)
        self.sent: list[tuple[str, str]] = []
        """The host and method of every call."""
        self.hung: set[str] = set()
        self.refusing: set[str] = set()
        self.received = Counter[str]()
        self._handle = handle
        self._pending: dict[asyncio.Future[object], str] = {}
        self._tasks = BackgroundTasks()

    def hosts_called(self, method: str) -> list[str]:
        return [host for host, sent in self.sent if sent == method]

    def received_bytes(self, to: Address) -> int:
        return self.received[to[0]]

    def is_unacknowledged(self, _: Address) -> bool:
        return False

    def drop(self, to: Address) -> None:
        for response, host in self._pending.items():
            if host == to[0]:
                resolve_future(response, RpcClosedError("closed"))

    @on_the_wire
    async def call(self, to: Address, method: str, body: object, *, timeout_s: float) -> Any:
        host = to[0]
        if host in self.refusing:
            raise RpcRefusedError(f"cannot reach {host}")
        self.sent.append((host, method))
        response = asyncio.get_running_loop().create_future()
        self._pending[response] = host
        self._tasks.spawn(self._serve(host, method, body, response))
        try:
            with suppress(TimeoutError):
                return await asyncio.wait_for(response, timeout_s)
            raise RpcTimeoutError("no response in time")
        finally:
            del self._pending[response]

    def start_call(self, to: Address, request: Rpc[Any], done: Done, *, timeout_s: float) -> bool:
        async def call() -> None:
            done(await outcome_of(self.call(to, request, timeout_s=timeout_s)))

        if to[0] in self.refusing:
            return False
        self._tasks.spawn(call())
        return True

    async def _serve(
        self, host: str, method: str, body: object, response: asyncio.Future[object]
    ) -> None:
        await asyncio.sleep(ROUND_TRIP_S)
        while host in self.hung:  # noqa: ASYNC110 -- virtual time
            await asyncio.sleep(0.01)
        if method == Ping.METHOD:
            outcome: object = RpcError("unknown-method", method)
        else:
            outcome = await outcome_of(self._handle(host, method, body))
        self.received[host] += 1
        resolve_future(response, outcome)


async def outcome_of(work: Awaitable[object]) -> object:
    """Return the result of `work`, or its `SvcmeshError`."""
    try:
        return await work
    except SvcmeshError as error:
        return error


class IdleWatchdog:
    """The watchdog of a fake pool whose servers never hang."""

    def responsive_first(self, servers):
        return list(servers)

    def wait(self, _server, call, *_, **__):
        return call

    wait_if_responsive = wait
