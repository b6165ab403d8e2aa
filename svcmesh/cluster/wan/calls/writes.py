"""The sending side of cross-datacenter writes, which are applied at most once.

1. The originating agent gets a route: one remote server, and a ticket from it (`idempotency.py`).
2. It sends the write with a new ID, through a local server if it is a client agent.
3. If the response is lost, it asks that remote server for the outcome until the deadline.
4. It starts over only if that server has confirmed that this attempt will never be applied.

A forwarding server performs steps 2 and 3, but never starts over. If it did so and then hung, the
originator could not find out about the new attempt.
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import Sequence
from functools import partial
from itertools import cycle
from math import inf
from typing import Final

from msgspec.structs import replace

from svcmesh.cluster.wan.errors import NotDoneError, UnreachableError
from svcmesh.cluster.wan.messages import (
    NOT_DONE,
    UNCONFIRMED,
    GetRoute,
    Outcome,
    OutcomeQuery,
    Request,
    Route,
    Write,
    from_rpc,
)
from svcmesh.cluster.wan.pings.keepalive import RETRY_S, KeepaliveMonitor
from svcmesh.cluster.wan.routing import Router
from svcmesh.cluster.wan.server_failures import ServerAddress
from svcmesh.cluster.wan.topology import SERVERS_MAX
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.rpc import (
    Address,
    ErrorCode,
    OutcomeUnknownError,
    RpcClosedError,
    RpcError,
    RpcRefusedError,
    RpcTimeoutError,
)

ATTEMPTS_MAX: Final = 8
"""The maximum number of attempts for a write that is known not to have been applied."""
STEP_S_MIN: Final = 1.0
"""The minimum timeout for each step, even after the write's own deadline."""

DECLINED_S: Final = 10.0
"""How long writes avoid a remote server that has declined one.

A server declines a write for the same reasons as a read (`read_order.py`).
"""

_FAILED_AFTER_START: Final = frozenset({ErrorCode.INTERNAL, ErrorCode.TOO_LARGE})
"""The RPC layer's error codes for a method that crashed, or whose response cannot be sent."""


class Writer:
    """Sends and forwards writes. Every `ends_at` is a deadline in event loop time."""

    def __init__(self, router: Router, keepalive: KeepaliveMonitor, counters: Counter[str]) -> None:
        self._router, self._keepalive, self._counters = router, keepalive, counters
        self._loop = asyncio.get_running_loop()
        self._declined_at: BoundedDict[ServerAddress, float] = BoundedDict(SERVERS_MAX)

    async def write(self, request: Request, ends_at: float) -> object:
        """Send a write that originates on this agent; see `DatacenterRpc.call`."""
        for attempt in range(ATTEMPTS_MAX):
            to, route = await self.route(request.datacenter, ends_at)
            forward_to = route.server if self._router.is_client else None
            try:
                return await self._send(to, Write(request, route.ticket, forward_to), ends_at)
            except NotDoneError:
                request = replace(request, id=new_request_id())
            # The first attempt may have used all the time, so a second one is always made.
            if attempt:
                if self._loop.time() + RETRY_S >= ends_at:
                    break
                await asyncio.sleep(RETRY_S)
        raise UnreachableError

    async def route(self, datacenter: str, ends_at: float) -> tuple[ServerAddress, Route]:
        """Return the next hop and the route for a write.

        Raises:
            NoPathError, UnreachableError: No server provides a route.
        """
        attempt = partial(self._first_route, datacenter, ends_at)
        list_targets = partial(self._router.next_hops, datacenter)
        return await self._keepalive.try_servers(list_targets, attempt, ends_at)

    async def _first_route(
        self, datacenter: str, ends_at: float, targets: Sequence[ServerAddress]
    ) -> tuple[ServerAddress, Route]:
        failure: SvcmeshError = UnreachableError()
        preferred = self._preferred(targets)
        for to in sorted(targets, key=lambda to: to not in preferred):
            try:
                return to, await self._route_through(to, datacenter, ends_at)
            except RpcRefusedError, RpcClosedError, RpcTimeoutError, DecodeError:
                self._keepalive.note_down(to)
            except RpcError as error:
                failure = from_rpc(error)
            if self._loop.time() >= ends_at:
                break
        raise failure

    def _preferred(self, targets: Sequence[ServerAddress]) -> set[ServerAddress]:
        """Return those of `targets` that seem to be up, and have not declined a write recently."""
        since = self._loop.time() - DECLINED_S
        willing = {to for to in targets if self._declined_at.get(to, -inf) < since}
        return willing.difference(self._keepalive.down(targets), self._router.failed(targets))

    async def _route_through(self, to: ServerAddress, datacenter: str, ends_at: float) -> Route:
        if self._router.is_client:
            request = GetRoute(datacenter)
            return await self._keepalive.use(to, request, timeout_s=self._left_s(ends_at))
        return Route(to.address, await self._keepalive.ticket(to))

    async def forward(self, write: Write, ends_at: float) -> object:
        """Forward a client agent's write to the server that issued its ticket.

        Raises:
            NotDoneError: The write had no effect.
            SvcmeshError: Any of the errors that `DatacenterRpc.call` raises.
        """
        to = self._remote_server(write.request.datacenter, write.forward_to)
        if to is None:
            raise NotDoneError
        return await self._send(to, replace(write, forward_to=None), ends_at)

    async def forward_query(self, query: OutcomeQuery, timeout_s: float) -> Outcome:
        """Forward a client agent's query to the server that issued its ticket.

        Raises:
            RpcError: That server does not know the outcome.
            UnreachableError: That server did not respond.
        """
        to = self._remote_server(query.datacenter, query.forward_to)
        if to is None:
            raise UnreachableError
        try:
            return await self._ask_outcome(replace(query, forward_to=None), to, timeout_s)
        except (RpcRefusedError, RpcClosedError, RpcTimeoutError, DecodeError) as error:
            raise UnreachableError from error

    def _remote_server(self, datacenter: str, address: Address | None) -> ServerAddress | None:
        """Look up an address from a peer, so that only servers of `datacenter` are ever dialed."""
        return next(
            (to for to in self._router.next_hops(datacenter) if to.address == address), None
        )

    async def _send(self, to: ServerAddress, write: Write, ends_at: float) -> object:
        """Make one attempt. Raise NotDoneError if it is certain to have no effect."""
        request = write.request
        if to.datacenter:
            # The last server gets the write in any case, because catalog writes need no quorum.
            others = self._preferred(self._router.next_hops(to.datacenter)) - {to}
            write = replace(write, prefers_majority=bool(others))
        try:
            return await self._keepalive.use(to, write, timeout_s=self._left_s(ends_at))
        except RpcRefusedError as error:
            self._keepalive.note_down(to)
            raise NotDoneError from error
        except RpcError as error:
            outcome = Outcome(None, error.code, error.text)
        except (RpcClosedError, RpcTimeoutError) as error:
            query = OutcomeQuery(request.datacenter, request.id, write.ticket, write.forward_to)
            outcome = await self._settle(query, to, error, ends_at)
        if not outcome.error_code:
            return outcome.result
        if outcome.error_code == ErrorCode.MINORITY:
            self._declined_at[to] = self._loop.time()
            raise NotDoneError
        self._keepalive.discard_ticket(to)
        if outcome.error_code in NOT_DONE and to.datacenter:
            self._keepalive.note_down(to)
        if outcome.error_code in {ErrorCode.VOID, *NOT_DONE}:
            raise NotDoneError
        raise _final_error(to, RpcError(outcome.error_code, outcome.error_text))

    async def _ask_outcome(
        self, query: OutcomeQuery, to: ServerAddress, timeout_s: float
    ) -> Outcome:
        try:
            return await self._keepalive.use(to, query, timeout_s=timeout_s)
        except RpcRefusedError as error:
            if to.datacenter and error.is_listening is False:
                raise RpcError(ErrorCode.FORGOTTEN, "the server has stopped") from error
            raise

    async def _settle(
        self, query: OutcomeQuery, lost: ServerAddress, error: SvcmeshError, ends_at: float
    ) -> Outcome:
        """Ask for the outcome of a write that failed with `error` until it is known or time is up.

        Raises:
            OutcomeUnknownError: The outcome cannot be determined.
        """
        self._counters["settled"] += 1
        if isinstance(error, RpcClosedError):
            self._keepalive.note_down(lost)
        ends_at = self._loop.time() + self._left_s(ends_at)
        for to in cycle([*self._other_local_servers(query.datacenter, lost), lost]):
            try:
                return await self._ask_outcome(query, to, self._left_s(ends_at))
            except (RpcError, RpcRefusedError, RpcClosedError, RpcTimeoutError, DecodeError) as why:
                is_final = isinstance(why, RpcError) and why.code in (
                    ErrorCode.FORGOTTEN,
                    ErrorCode.OUTCOME_UNKNOWN,
                    ErrorCode.VOID,
                )
                if is_final or self._loop.time() + RETRY_S >= ends_at:
                    break
            await asyncio.sleep(RETRY_S)
        self._counters["not_settled"] += 1
        raise _unconfirmed(lost, error) from error

    def _other_local_servers(self, datacenter: str, lost: ServerAddress) -> list[ServerAddress]:
        try:
            targets = self._router.next_hops(datacenter) if self._router.is_client else ()
        except UnreachableError:
            # Do not propagate it: it means "not applied", but the write's outcome is unknown.
            return []
        return [to for to in targets if to != lost]

    def _left_s(self, ends_at: float) -> float:
        return max(STEP_S_MIN, ends_at - self._loop.time())


def new_request_id() -> bytes:
    """Return a random request ID."""
    return secrets.token_bytes(12)


def _final_error(to: ServerAddress, error: RpcError) -> SvcmeshError:
    return _unconfirmed(to, error) if error.code in _FAILED_AFTER_START else from_rpc(error)


def _unconfirmed(to: ServerAddress, reason: object) -> OutcomeUnknownError:
    return OutcomeUnknownError(f"server {to} {UNCONFIRMED}: {reason}")
