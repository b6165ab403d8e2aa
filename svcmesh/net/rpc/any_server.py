"""Sends a request that is safe to repeat to whichever local server can answer it.

The servers are asked one at a time, the responsive ones first. The next one is asked once the
previous one has failed, or has stopped responding to pings (`watchdog.py`). A call to such a server
is not canceled, so a server that has only stalled still gets its full time.

A request that must run at most once takes only its order from `Watchdog.responsive_first`.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.tasks import cancel_and_wait
from svcmesh.net.rpc.declarations import Address, Rpc
from svcmesh.net.rpc.errors import (
    ErrorCode,
    RpcClosedError,
    RpcError,
    RpcRefusedError,
    RpcTimeoutError,
)
from svcmesh.net.rpc.pool import RpcPool


def _is_refusal(error: RpcError) -> bool:
    return error.code == ErrorCode.REFUSED


async def call_any[Result](
    pool: RpcPool,
    servers: Sequence[Address],
    request: Rpc[Result],
    *,
    timeout_s: float,
    is_final: Callable[[RpcError], bool] = _is_refusal,
) -> Result:
    """Return the first response to `request`. Each server gets `timeout_s`. See `ask_any`."""
    return await ask_any(
        pool, servers, lambda to: pool.call(to, request, timeout_s=timeout_s), is_final=is_final
    )


async def ask_any[T](
    pool: RpcPool,
    servers: Sequence[Address],
    ask: Callable[[Address], Awaitable[T]],
    *,
    is_final: Callable[[RpcError], bool] = _is_refusal,
) -> T:
    """Return the first result of `ask`, and cancel its other runs.

    Args:
        pool: The pool through which `ask` calls.
        servers: Servers of the local datacenter, in order of preference.
        ask: Calls one server, with a timeout. It raises `SvcmeshError` to have the next one asked.
        is_final: Returns whether every server would respond with this error, as with a denial.

    Raises:
        SvcmeshError: A final error, or else the most specific one once all servers have failed.
        RpcRefusedError: `servers` is empty.
    """
    if not servers:
        raise RpcRefusedError("no server is alive")
    unasked = deque(pool.watchdog.responsive_first(servers))
    pending: dict[asyncio.Task[T], Address] = {}
    errors: dict[Address, SvcmeshError] = {}
    silent: set[Address] = set()
    changed = asyncio.Event()

    def on_silence(server: Address, _: float) -> None:
        silent.add(server)
        changed.set()

    async def attempt(server: Address) -> T:
        try:
            return await pool.watchdog.wait(server, ask(server), partial(on_silence, server))
        finally:
            changed.set()

    try:
        while unasked or pending:
            if unasked and silent.issuperset(pending.values()):
                server = unasked.popleft()
                pending[asyncio.create_task(attempt(server))] = server
            await changed.wait()
            changed.clear()
            while task := next((one for one in pending if one.done()), None):
                server = pending.pop(task)
                try:
                    return task.result()
                except SvcmeshError as error:
                    if isinstance(error, RpcError) and is_final(error):
                        raise
                    errors[server] = error
        # Break ties by address, so that the error changes only if its cause does.
        raise max((errors[server] for server in sorted(errors)), key=_specificity)
    finally:
        # The errors refer to this frame (`lib/loop/cycles.py`).
        task = None
        errors.clear()
        await cancel_and_wait(pending)


def _specificity(error: SvcmeshError) -> int:
    """Rank an error by how much it says about the request, and not just about one server."""
    match error:
        case RpcRefusedError(reason="") | RpcClosedError():
            return 0
        case RpcRefusedError() | RpcTimeoutError():
            return 1
        case RpcError(code=ErrorCode.UNKNOWN_METHOD | ErrorCode.NO_LEADER):
            return 2
        case _:
            return 3
