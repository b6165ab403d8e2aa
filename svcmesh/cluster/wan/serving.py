"""The server side of cross-datacenter RPC (`rpc.py`).

A server forwards local agents' requests to remote datacenters, and executes those it receives from
them.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from msgspec.structs import replace

from svcmesh.acl.rpc_methods import AllowedCallers, RpcMethod, RpcMethods, RpcNotification
from svcmesh.cluster.wan.errors import NoPathError, NotDoneError, UnreachableError
from svcmesh.cluster.wan.idempotency import RequestMemory
from svcmesh.cluster.wan.messages import (
    CALL,
    CANCEL,
    FORGOTTEN,
    FORWARD,
    LINK,
    NO_PATH,
    OUTCOME,
    PING,
    ROUTE,
    SECONDS_MAX,
    SETTLE,
    UNKNOWN,
    UNREACHABLE,
    VOID,
    WRITE,
    Outcome,
    OutcomeQuery,
    Request,
    RequestId,
    Ticket,
    Write,
)
from svcmesh.cluster.wan.rpc import DatacenterRpc
from svcmesh.net.rpc import Body, OutcomeUnknownError, RpcError, seconds_untrusted
from svcmesh.net.rpc.bodies import read_call_untrusted

RESPONSE_SHARE: Final = 0.05
"""The fraction of a forwarded request's timeout that is reserved for returning the response."""
RESPONSE_S_MAX: Final = 0.5
"""Upper limit on the reserved time, which would otherwise shorten a long blocking query's wait."""
_Settle = tuple[str, RequestId, float]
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
            PING: RpcMethod(self._handle_ping, AllowedCallers.ALL),
            LINK: RpcMethod(self._handle_link, AllowedCallers.ALL),
            ROUTE: RpcMethod(self._handle_route, AllowedCallers.ALL),
            WRITE: RpcMethod(self._handle_write, AllowedCallers.ALL),
            OUTCOME: RpcMethod(self._handle_outcome, AllowedCallers.ALL),
            CANCEL: RpcNotification(self._handle_cancel, AllowedCallers.ALL),
        }

    async def close(self) -> None:
        """Cancel the writes in progress."""
        await self._memory.close()

    async def _handle_ping(self, _: Body, __: float) -> Body:
        return self._memory.issue_ticket()

    async def _handle_link(self, body: Body, _: float) -> Body:
        (datacenter,) = read_call_untrusted(body, tuple[str], LINK)
        return self._calls.link(datacenter)

    async def _handle_route(self, body: Body, timeout_s: float) -> Body:
        (datacenter,) = read_call_untrusted(body, tuple[str], ROUTE)
        if self._is_local(datacenter):
            return None
        _, route = await _for_rpc(self._calls.writer.route(datacenter, self._ends_at(timeout_s)))
        return route

    async def _handle_forward(self, body: Body, timeout_s: float) -> Body:
        """Handle `dc.forward`: forward the request, or execute it if it is for this datacenter."""
        request = _request_untrusted(body, FORWARD)
        if self._is_local(request.datacenter):
            return await self._execute(request, None, timeout_s)
        self._counters["forwarded"] += 1
        ends_at = self._ends_at(timeout_s)
        if request.is_write:
            return await _for_rpc(self._calls.writer.send_without_ticket(request, ends_at))
        return await _for_rpc(self._cancellable(request, self._calls.read(request, ends_at)))

    async def _handle_call(self, body: Body, timeout_s: float) -> Body:
        return await self._execute(_request_untrusted(body, CALL), None, timeout_s)

    async def _handle_write(self, body: Body, timeout_s: float) -> Body:
        write: Write = read_call_untrusted(body, Write, WRITE)
        if write.forward_to is None:
            return await self._execute(write.request, write.ticket, timeout_s)
        self._counters["forwarded"] += 1
        return await _for_rpc(self._calls.writer.forward(write, self._ends_at(timeout_s)))

    async def _execute(self, request: Request, ticket: Ticket | None, timeout_s: float) -> Body:
        """Execute a request for this datacenter."""
        if not self._is_local(request.datacenter):
            raise RpcError(NO_PATH, str(NoPathError()))
        method = self._methods.get(request.method)
        if method is None:
            raise RpcError(
                "unknown-method", f"{request.method[:100]} cannot be called from another datacenter"
            )
        self._counters["served"] += 1
        if request.is_write:
            return await self._memory.run(
                request.id, ticket, lambda: _for_rpc(method(request.body, timeout_s))
            )
        return await _for_rpc(self._cancellable(request, method(request.body, timeout_s)))

    async def _handle_outcome(self, body: Body, timeout_s: float) -> Body:
        """Handle `dc.outcome`: return the outcome of a write whose sender got no response."""
        query: OutcomeQuery = read_call_untrusted(body, OutcomeQuery, OUTCOME)
        if query.forward_to is not None:
            return await _for_rpc(self._calls.writer.forward_query(query, timeout_s))
        try:
            return Outcome(await self._memory.settle(query.id, query.ticket))
        except RpcError as error:
            if error.code == FORGOTTEN:
                raise
            return Outcome(None, error.code, error.text)

    async def _handle_settle(self, body: Body, timeout_s: float) -> Body:
        """Handle `dc.settle`: return the result of a write that has no ticket.

        The response is never `VOID`, on which an agent of 1.0.0 would send the write again.
        """
        datacenter, request_id, age_s = read_call_untrusted(body, _Settle, SETTLE)
        if self._is_local(datacenter):
            return await self._memory.settle(request_id, None)
        age_s = seconds_untrusted(age_s, max_s=SECONDS_MAX)
        find = self._calls.writer.find_result(datacenter, request_id, age_s, timeout_s)
        return await _for_rpc(find)

    def _is_local(self, datacenter: str) -> bool:
        return datacenter.lower() == self._datacenter

    def _ends_at(self, timeout_s: float) -> float:
        """Return the deadline for forwarding a request that has `timeout_s` left."""
        return self._loop.time() + timeout_s - min(timeout_s * RESPONSE_SHARE, RESPONSE_S_MAX)

    async def _cancellable(self, request: Request, work: Awaitable[Body]) -> Body:
        """Await a read, allowing `dc.cancel` to cancel it."""
        task = self._reads[request.id] = asyncio.ensure_future(work)
        try:
            return await task
        finally:
            self._reads.pop(request.id, None)

    def _handle_cancel(self, body: Body) -> None:
        task = self._reads.get(body) if isinstance(body, bytes) else None
        if task is not None:
            self._counters["cancelled"] += 1
            task.cancel()


def _request_untrusted(body: Body, method: str) -> Request:
    request: Request = read_call_untrusted(body, Request, method)
    return replace(request, waits_s=seconds_untrusted(request.waits_s, max_s=SECONDS_MAX))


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
