"""Forwards cutover and rollback requests from any agent to the svcmesh leader.

Consul authorizes a cutover, because its servers are queried with the request's token. The svcmesh
servers authorize rollback calls (`ROLLBACK_METHOD`), which expose all secrets.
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
ROLLBACK_METHOD: Final = "store.return"
TIMEOUT_S: Final = 10.0

T = TypeVar("T")


class Progress(Struct, frozen=True):
    """The status of a cutover or rollback, with the progress lines that a client has not seen."""

    id: str
    lines: list[str]
    is_over: bool
    failure: str


class Host(Struct, frozen=True):
    """A Consul server's host on which `svcmesh migrate host -back` is waiting."""

    node: str
    has: int
    """The version of the rollback state that the host has on disk."""


class CutoverRpc:
    """The client and the handlers for the cutover RPCs. `coordinator` is None on client agents."""

    def __init__(
        self,
        forwarder: Forwarder,
        coordinator: CutoverCoordinator | None,
        force: Callable[[], bool],
        missing: Callable[[], Awaitable[str | None]],
    ) -> None:
        """Create the client and handlers.

        `missing` returns why the svcmesh servers have no leader, or None if that is not known.
        """
        self._forwarder, self._coordinator, self._missing = forwarder, coordinator, missing
        self._leader_wait = LeaderWaitPolicy()
        self.force = force
        """Makes Consul's store authoritative without the servers.

        Returns False outside a cutover.
        """

    async def begin(self, request: CutoverRequest) -> Progress:
        """Start a cutover on the leader.

        Raises:
            SvcmeshError: There is no leader, or it rejected the request.
        """
        try:
            return await self._call_leader(METHOD, "begin", request, Progress)
        except NoLeaderError:
            if reason := await self._missing():
                raise SvcmeshError(reason) from None
            raise

    async def follow(self, cutover_id: str, seen: int) -> Progress:
        """Return the progress after the first `seen` lines. `cutover_id` is a `Progress.id`.

        Raises:
            SvcmeshError: No leader is reachable.
        """
        return await self._call_leader(METHOD, "follow", (cutover_id, seen), Progress)

    async def begin_rollback(self, request: CutoverRequest) -> Progress:
        """Start a rollback on the leader.

        Raises:
            SvcmeshError: There is no leader, or it rejected the request.
        """
        return await self._call_leader(ROLLBACK_METHOD, "begin", request, Progress)

    async def poll_state(self, host: Host) -> RollbackState:
        """Report that `host` is waiting, and return the rollback state that the leader offers.

        Raises:
            SvcmeshError: No leader is reachable.
        """
        return await self._call_leader(ROLLBACK_METHOD, "wait", host, RollbackState)

    async def read_state(self, version: int, offset: int) -> bytes:
        """Return a chunk of the offered rollback state, or empty bytes at the end.

        Raises:
            SvcmeshError: No leader is reachable, or the state is no longer offered.
        """
        return await self._call_leader(ROLLBACK_METHOD, "read", (version, offset), bytes)

    async def _call_leader(self, method: str, verb: str, body: object, result_type: type[T]) -> T:
        # Wait for a leader, because a rollback may begin with a leadership transfer.
        response = await self._leader_wait.retry(
            partial(self._serve_or_forward, method, verb, msgspec.to_builtins(body), hops=0)
        )
        found: T = read_untrusted(response, result_type, method)
        return found

    async def _serve_or_forward(self, method: str, verb: str, body: object, *, hops: int) -> object:
        """Serve the call if this server is the leader, and otherwise forward it."""
        try:
            if self._coordinator is not None:
                return msgspec.to_builtins(
                    await _serve(self._coordinator, method, verb, body), builtin_types=(bytes,)
                )
        except NoLeaderError:
            if hops:
                raise
        return await self._forwarder.call(
            method, verb, body, hops=hops, timeout_s=TIMEOUT_S, is_write=True
        )

    async def handle(self, body: Body, _: float) -> object:
        """Handle `store.move`, whose body is [verb, body, hops]. Return a `Progress`."""
        return await self._handle(METHOD, body)

    async def handle_rollback(self, body: Body, _: float) -> object:
        """Handle `store.return`, whose body is [verb, body, hops].

        Return a `Progress`, a `RollbackState` or bytes, depending on the verb.
        """
        return await self._handle(ROLLBACK_METHOD, body)

    async def _handle(self, method: str, body: Body) -> object:
        verb, inner, hops = read_call_untrusted(body, tuple[str, Any, int], method)
        try:
            return await for_rpc(self._serve_or_forward(method, verb, inner, hops=hops))
        except RpcError:
            raise
        except SvcmeshError as error:
            raise RpcError(REFUSED, str(error)) from error


async def _serve(coordinator: CutoverCoordinator, method: str, verb: str, body: object) -> object:
    """Dispatch a cutover or rollback call on the leader.

    Raises:
        NoLeaderError: This server is not the leader.
        SvcmeshError: The verb is unknown or the operation failed.
    """
    match method, verb:
        case "store.move", "begin":
            return await _next_progress(
                coordinator.begin(read_untrusted(body, CutoverRequest, method)), 0
            )
        case "store.move", "follow":
            cutover_id, seen = read_untrusted(body, tuple[str, int], method)
            report = coordinator.find(cutover_id)
            return await _next_progress(report, 0 if report.is_inherited else seen)
        case "store.return", _ if not coordinator.is_leader:
            raise NoLeaderError
        case "store.return", "begin":
            return await _next_progress(
                coordinator.begin_rollback(read_untrusted(body, CutoverRequest, method)), 0
            )
        case "store.return", "wait":
            host = read_untrusted(body, Host, method)
            return await coordinator.transfer.poll(host.node, host.has)
        case "store.return", "read":
            return await coordinator.transfer.read(*read_untrusted(body, tuple[int, int], method))
        case _:
            raise RpcError(REFUSED, f"{method}: unknown verb {verb!r:.40}")


async def _next_progress(report: CutoverStatus, seen: int) -> Progress:
    """Wait briefly for new progress, and return the lines after the first `seen`."""
    await report.wait_for_update(seen)
    return Progress(report.id, report.lines[seen:], report.is_over, report.failure)
