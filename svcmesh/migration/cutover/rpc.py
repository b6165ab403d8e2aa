"""Brings the order to move the store to the server that leads, from any agent.

On the way there it is up to Consul who may give it: its servers are asked with the token that comes
along. On the way back our own judge the call, as it can have all secrets (`BACK_METHOD`).
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, TypeVar

import msgspec
from msgspec import Struct

from svcmesh.errors import SvcmeshError
from svcmesh.migration.cutover.coordinator import CutoverCoordinator
from svcmesh.migration.cutover.request import CutoverRequest, CutoverStatus
from svcmesh.migration.cutover.rollback_transfer import RollbackState
from svcmesh.net.rpc import Body, RpcError
from svcmesh.net.rpc.bodies import read_call_untrusted, read_untrusted
from svcmesh.store.forwarding.forwarder import REFUSED, Forwarder, for_rpc
from svcmesh.store.forwarding.leader_wait import LeaderWaitPolicy
from svcmesh.store.results import NoLeaderError

METHOD: Final = "store.move"
BACK_METHOD: Final = "store.return"
TIMEOUT_S: Final = 10.0

T = TypeVar("T")


class Progress(Struct, frozen=True):
    """What is new of a move."""

    id: str
    lines: list[str]
    is_over: bool
    failure: str


class Host(Struct, frozen=True):
    """Where `svcmesh migrate host -back` waits."""

    node: str
    has: int
    """The edition of the state that is on the disk of Consul's server."""


class CutoverRpc:
    """On every agent; `mover` is a server's."""

    def __init__(
        self,
        forwarder: Forwarder,
        mover: CutoverCoordinator | None,
        force: Callable[[], bool],
        missing: Callable[[], Awaitable[str | None]],
    ) -> None:
        """`missing`: why nobody leads, if that is known."""
        self._forwarder, self._mover, self._missing = forwarder, mover, missing
        self._patience = LeaderWaitPolicy()
        self.force = force
        """Has Consul's store count for all who wait, without our servers; False: nobody waits."""

    async def begin(self, order: CutoverRequest) -> Progress:
        """Have the leader begin.

        Raises:
            SvcmeshError: Nobody leads, or it refuses.
        """
        try:
            return await self._ask(METHOD, "begin", order, Progress)
        except NoLeaderError:
            if why := await self._missing():
                raise SvcmeshError(why) from None
            raise

    async def follow(self, move_id: str, seen: int) -> Progress:
        """What is new since so many lines; `move_id` is `Progress.id`.

        Raises:
            SvcmeshError: Nobody leads, or another server than the one that has begun.
        """
        return await self._ask(METHOD, "follow", (move_id, seen), Progress)

    async def begin_return(self, order: CutoverRequest) -> Progress:
        """Have the leader begin the way back; raises as `begin`."""
        return await self._ask(BACK_METHOD, "begin", order, Progress)

    async def ask_for_state(self, host: Host) -> RollbackState:
        """What there is for a host of Consul's servers.

        Raises:
            SvcmeshError: Nobody leads.
        """
        return await self._ask(BACK_METHOD, "wait", host, RollbackState)

    async def read_state(self, edition: int, offset: int) -> bytes:
        """A piece of what is offered; empty: there is no more.

        Raises:
            SvcmeshError: Nobody leads, or it is not offered any more.
        """
        return await self._ask(BACK_METHOD, "read", (edition, offset), bytes)

    async def _ask(self, method: str, verb: str, body: object, form: type[T]) -> T:
        # On the way back a leader whose host goes hands over first.
        answer = await self._patience.ask(
            partial(self._pass_on, method, verb, msgspec.to_builtins(body), hops=0)
        )
        found: T = read_untrusted(answer, form, method)
        return found

    async def _pass_on(self, method: str, verb: str, body: object, *, hops: int) -> object:
        """Have the leader answer: here, if that is us."""
        try:
            if self._mover is not None:
                return msgspec.to_builtins(
                    await _serve(self._mover, method, verb, body), builtin_types=(bytes,)
                )
        except NoLeaderError:
            if hops:
                raise
        return await self._forwarder.call(
            method, verb, body, hops=hops, timeout_s=TIMEOUT_S, is_write=True
        )

    async def handle(self, body: Body, _: float) -> object:
        """`store.move`: [verb, body, hops]; answers a `Progress`."""
        return await self._handle(METHOD, body)

    async def handle_back(self, body: Body, _: float) -> object:
        """`store.return`: [verb, body, hops]; answers a `Progress`, an `RollbackState` or bytes."""
        return await self._handle(BACK_METHOD, body)

    async def _handle(self, method: str, body: Body) -> object:
        verb, inner, hops = read_call_untrusted(body, tuple[str, Any, int], method)
        try:
            return await for_rpc(self._pass_on(method, verb, inner, hops=hops))
        except RpcError:
            raise
        except SvcmeshError as error:
            raise RpcError(REFUSED, str(error)) from error


async def _serve(mover: CutoverCoordinator, method: str, verb: str, body: object) -> object:
    """Answer as the leader.

    Raises:
        NoLeaderError: We are not.
        SvcmeshError: It cannot be done.
    """
    match method, verb:
        case "store.move", "begin":
            return await _news(mover.begin(read_untrusted(body, CutoverRequest, method)), 0)
        case "store.move", "follow":
            move_id, seen = read_untrusted(body, tuple[str, int], method)
            report = mover.find(move_id)
            return await _news(report, 0 if report.is_inherited else seen)
        case "store.return", _ if not mover.leads:
            raise NoLeaderError
        case "store.return", "begin":
            return await _news(mover.begin_return(read_untrusted(body, CutoverRequest, method)), 0)
        case "store.return", "wait":
            host = read_untrusted(body, Host, method)
            return await mover.offering.ask(host.node, host.has)
        case "store.return", "read":
            return await mover.offering.read(*read_untrusted(body, tuple[int, int], method))
        case _:
            raise RpcError(REFUSED, f"{method}: nobody knows {verb!r:.40}")


async def _news(report: CutoverStatus, seen: int) -> Progress:
    """What is new of a move, as soon as there is something."""
    await report.wait_for_news(seen)
    return Progress(report.id, report.lines[seen:], report.is_over, report.failure)
