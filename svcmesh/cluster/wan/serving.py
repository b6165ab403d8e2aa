"""The server side of cross-datacenter RPC (`rpc.py`).

A server forwards local agents' requests to remote datacenters, and executes those it receives from
them.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Annotated, Final

from msgspec import Meta

from svcmesh.acl.rpc_methods import AllowedCallers, RpcMethod, RpcMethods, RpcNotification
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.cluster.wan.idempotency import VOID, RequestMemory
from svcmesh.cluster.wan.keepalive import PING
from svcmesh.cluster.wan.rpc import (
    CALL,
    CANCEL,
    FORWARD,
    NO_PATH,
    REFUSED,
    SETTLE,
    UNKNOWN,
    UNREACHABLE,
    DatacenterRpc,
    NotDoneError,
    Request,
)
from svcmesh.net.rpc import Body, OutcomeUnknownError, RpcError, seconds_untrusted
from svcmesh.net.rpc.bodies import read_call_untrusted

RESPONSE_SHARE: Final = 0.05
"""The fraction of a forwarded request's timeout that is reserved for returning the response."""
RESPONSE_S_MAX: Final = 0.5
"""Upper limit on the reserved time, which would otherwise shorten a long blocking query's wait."""
SECONDS_MAX: Final = 86_400.0
ID_BYTES_MAX: Final = 64
"""Request IDs are limited in size because thousands are cached."""
_Settle = tuple[str, Annotated[bytes, Meta(max_length=ID_BYTES_MAX)], float]
"""Datacenter, request ID, age in seconds."""

Method = Callable[[Body, float], Awaitable[Body]]


class RemoteServing:
    """Handles cross-datacenter RPCs on a server."""

    def __init__(self, calls: DatacenterRpc, methods: Mapping[str, Method]) -> None:
        """`calls` forwards requests; `methods` are those that remote datacenters may call."""
        self._calls, self._methods = calls, methods
        self._datacenter = calls.datacenter
        self._counters = calls.counters
        self._loop = asyncio.get_running_loop()
        self._memory = RequestMemory()
        self._reads: dict[bytes, asyncio.Task[Body]] = {}
        """Reads in progress, by request ID."""

    @property
    def methods(self) -> RpcMethods:
        """The RPC methods offered to all agents. Requests are authorized where they execute."""
        return {
            FORWARD: RpcMethod(self._handle_forward, AllowedCallers.ALL),
            CALL: RpcMethod(self._handle_call, AllowedCallers.ALL),
            SETTLE: RpcMethod(self._handle_settle, AllowedCallers.ALL),
            PING: RpcMethod(_handle_ping, AllowedCallers.ALL),
            CANCEL: RpcNotification(self._handle_cancel, AllowedCallers.ALL),
        }

    async def close(self) -> None:
        """Cancel the writes in progress."""
        await self._memory.close()

    async def _handle_forward(self, body: Body, timeout_s: float) -> Body:
        """Handle `dc.forward`: forward the request, or execute it if it is for this datacenter."""
        request = self._request_untrusted(body)
        if request.datacenter.lower() == self._datacenter:
            return await self._handle_call(body, timeout_s)
        self._counters["forwarded"] += 1
        response_s = min(timeout_s * RESPONSE_SHARE, RESPONSE_S_MAX)
        work = self._calls.send(request, request.began_at + timeout_s - response_s)
        return await _for_rpc(self._cancellable(request, work))

    async def _handle_call(self, body: Body, timeout_s: float) -> Body:
        """Handle `dc.call`: execute a request for this datacenter."""
        request = self._request_untrusted(body)
        if request.datacenter.lower() != self._datacenter:
            raise RpcError(NO_PATH, str(NoPathError()))
        method = self._methods.get(request.method)
        if method is None:
            raise RpcError(
                "unknown-method", f"{request.method[:100]} cannot be called from another datacenter"
            )
        self._counters["served"] += 1
        if request.is_write:
            return await self._memory.run(request.id, lambda: method(request.body, timeout_s))
        return await _for_rpc(self._cancellable(request, method(request.body, timeout_s)))

    async def _handle_settle(self, body: Body, timeout_s: float) -> Body:
        """Handle `dc.settle`: return the result of a write whose sender got no response."""
        datacenter, request_id, age_s = read_call_untrusted(body, _Settle, SETTLE)
        age_s = seconds_untrusted(age_s, max_s=SECONDS_MAX)
        if datacenter.lower() == self._datacenter:
            return await self._memory.settle(request_id, age_s=age_s)
        return await self._calls.settle(datacenter, request_id, age_s, timeout_s)

    async def _cancellable(self, request: Request, work: Awaitable[Body]) -> Body:
        """Await `work`, allowing `dc.cancel` to cancel it if it is a read."""
        task = asyncio.ensure_future(work)
        if not request.is_write:
            self._reads[request.id] = task
        try:
            return await task
        finally:
            self._reads.pop(request.id, None)

    def _handle_cancel(self, body: Body) -> None:
        task = self._reads.get(body) if isinstance(body, bytes) else None
        if task is not None:
            self._counters["cancelled"] += 1
            task.cancel()

    def _request_untrusted(self, body: Body) -> Request:
        match body:
            case [
                str() as datacenter, str() as method, inner, bytes() as request_id,
                bool() as is_write, int() | float() as waits_s,
            ] if len(request_id) <= ID_BYTES_MAX:  # fmt: skip
                waits_s = seconds_untrusted(waits_s, max_s=SECONDS_MAX)
                return Request(
                    datacenter, method, inner, request_id, is_write, waits_s, self._loop.time()
                )
            case _:
                raise RpcError(REFUSED, "expected [datacenter, method, body, id, ...]")


async def _handle_ping(_: Body, __: float) -> Body:
    return None


async def _for_rpc(work: Awaitable[Body]) -> Body:
    try:
        return await work
    except NoPathError as error:
        raise RpcError(NO_PATH, str(error)) from error
    except UnreachableError as error:
        raise RpcError(UNREACHABLE, str(error)) from error
    except OutcomeUnknownError as error:
        raise RpcError(UNKNOWN, str(error)) from error
    except NotDoneError as error:
        raise RpcError(VOID, "the write was not applied") from error
