"""Forwards cutover and rollback requests from any agent to the svcmesh leader.

Consul authorizes a cutover, because its servers are queried with the request's token. The svcmesh
servers authorize rollback calls (`RollbackRpc`), which expose all secrets.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, Self

from msgspec import Struct

from svcmesh.acl.rpc_methods import AuthorizedRpc
from svcmesh.errors import SvcmeshError
from svcmesh.migration.cutover.coordinator import CutoverCoordinator
from svcmesh.migration.cutover.request import CutoverRequest, CutoverStatus
from svcmesh.migration.cutover.rollback_transfer import RollbackState
from svcmesh.net.rpc import AllowedCallers, ErrorCode, Rpc, RpcError, RpcMethods
from svcmesh.net.rpc.bodies import read_untrusted
from svcmesh.store.forwarding.forwarder import Forwarder, for_rpc, hops_of
from svcmesh.store.forwarding.leader_wait import LeaderWaitPolicy
from svcmesh.store.results import NoLeaderError

TIMEOUT_S: Final = 10.0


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


class _CoordinatorRpc[Result](Rpc[Result], frozen=True):
    """A request to the leader's coordinator. Its tag tells it from others of the same method."""

    async def run(self, coordinator: CutoverCoordinator) -> Result:
        """Execute the request.

        Raises:
            NoLeaderError: This server is not the leader.
            SvcmeshError: The operation failed.
        """
        raise NotImplementedError


class ProgressRpc(_CoordinatorRpc[Progress], frozen=True):
    """Starts a cutover, which Consul authorizes, or follows an attempt by its random ID."""

    METHOD = "store.move"
    CALLERS = AllowedCallers.ALL

    @classmethod
    def from_body_untrusted(cls, body: object) -> Self:
        request: Self = read_untrusted(body, BeginCutover | FollowProgress, cls.METHOD)
        return request


class BeginCutover(ProgressRpc, frozen=True, tag="begin"):
    options: CutoverRequest
    hops: int

    async def run(self, coordinator: CutoverCoordinator) -> Progress:
        return await _next_progress(coordinator.begin(self.options), 0)


class FollowProgress(ProgressRpc, frozen=True, tag="follow"):
    position: tuple[str, int]
    """A `Progress.id`, and the number of lines that the client has seen."""
    hops: int

    async def run(self, coordinator: CutoverCoordinator) -> Progress:
        cutover_id, seen = self.position
        report = coordinator.find(cutover_id)
        return await _next_progress(report, 0 if report.is_inherited else seen)


class RollbackRpc[Result](AuthorizedRpc[Result], _CoordinatorRpc[Result], frozen=True):
    """A step of a rollback, which requires `acl:write`."""

    METHOD = "store.return"

    @classmethod
    def from_body_untrusted(cls, body: object) -> Self:
        steps = BeginRollback | PollRollbackState | ReadRollbackState
        request: Self = read_untrusted(body, steps, cls.METHOD)
        return request


class BeginRollback(RollbackRpc[Progress], frozen=True, tag="begin"):
    IS_WRITE = True

    options: CutoverRequest
    hops: int

    async def run(self, coordinator: CutoverCoordinator) -> Progress:
        return await _next_progress(coordinator.begin_rollback(self.options), 0)


class PollRollbackState(RollbackRpc[RollbackState], frozen=True, tag="wait"):
    host: Host
    hops: int

    async def run(self, coordinator: CutoverCoordinator) -> RollbackState:
        return await coordinator.transfer.poll(self.host.node, self.host.has)


class ReadRollbackState(RollbackRpc[bytes], frozen=True, tag="read"):
    position: tuple[int, int]
    """The version of the state, and the offset in it."""
    hops: int

    async def run(self, coordinator: CutoverCoordinator) -> bytes:
        return await coordinator.transfer.read(*self.position)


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

    @property
    def methods(self) -> RpcMethods:
        """The RPC methods that a server offers."""
        return {**ProgressRpc.handled_by(self._handle), **RollbackRpc[Any].handled_by(self._handle)}

    async def begin(self, request: CutoverRequest) -> Progress:
        """Start a cutover on the leader.

        Raises:
            SvcmeshError: There is no leader, or it rejected the request.
        """
        try:
            return await self._call_leader(BeginCutover(request, hops=0))
        except NoLeaderError:
            if reason := await self._missing():
                raise SvcmeshError(reason) from None
            raise

    async def follow(self, cutover_id: str, seen: int) -> Progress:
        """Return the progress after the first `seen` lines. `cutover_id` is a `Progress.id`.

        Raises:
            SvcmeshError: No leader is reachable.
        """
        return await self._call_leader(FollowProgress((cutover_id, seen), hops=0))

    async def begin_rollback(self, request: CutoverRequest) -> Progress:
        """Start a rollback on the leader.

        Raises:
            SvcmeshError: There is no leader, or it rejected the request.
        """
        return await self._call_leader(BeginRollback(request, hops=0))

    async def poll_state(self, host: Host) -> RollbackState:
        """Report that `host` is waiting, and return the rollback state that the leader offers.

        Raises:
            SvcmeshError: No leader is reachable.
        """
        return await self._call_leader(PollRollbackState(host, hops=0))

    async def read_state(self, version: int, offset: int) -> bytes:
        """Return a chunk of the offered rollback state, or empty bytes at the end.

        Raises:
            SvcmeshError: No leader is reachable, or the state is no longer offered.
        """
        return await self._call_leader(ReadRollbackState((version, offset), hops=0))

    async def _call_leader[Result](self, request: _CoordinatorRpc[Result]) -> Result:
        # Wait for a leader, because a rollback may begin with a leadership transfer.
        return await self._leader_wait.retry(partial(self._serve_or_forward, request))

    async def _serve_or_forward[Result](self, request: _CoordinatorRpc[Result]) -> Result:
        """Serve the call if this server is the leader, and otherwise forward it."""
        coordinator = self._coordinator
        try:
            if coordinator is not None:
                if isinstance(request, RollbackRpc) and not coordinator.is_leader:
                    raise NoLeaderError
                return await request.run(coordinator)
        except NoLeaderError:
            if hops_of(request):
                raise
        return await self._forwarder.call(request, timeout_s=TIMEOUT_S, is_write=True)

    async def _handle[Result](self, request: _CoordinatorRpc[Result], _: float) -> Result:
        try:
            return await for_rpc(self._serve_or_forward(request))
        except RpcError:
            raise
        except SvcmeshError as error:
            raise RpcError(ErrorCode.REFUSED, str(error)) from error


async def _next_progress(report: CutoverStatus, seen: int) -> Progress:
    """Wait briefly for new progress, and return the lines after the first `seen`."""
    await report.wait_for_update(seen)
    return Progress(report.id, report.lines[seen:], report.is_over, report.failure)
