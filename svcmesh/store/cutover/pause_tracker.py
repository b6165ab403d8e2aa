"""The long-poll RPC between agents in coexistence mode and the leader during a cutover.

One call reports whether the agent has paused requests, and returns when the cutover state changes.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import AllowedCallers, ErrorCode, Rpc, RpcError, RpcMethods
from svcmesh.store.cutover.cutover_state import CutoverState, next_phase_after_force
from svcmesh.store.forwarding.forwarder import Forwarder, for_rpc
from svcmesh.store.forwarding.local_waits import wait_for_change, wait_until_current
from svcmesh.store.results import ConsistencyMode
from svcmesh.store.state.commands import CutoverSet
from svcmesh.store.state.component import CUTOVER
from svcmesh.store.state.cutover_component import (
    PAUSED_PHASES,
    CutoverComponent,
    CutoverPhase,
)

if TYPE_CHECKING:
    from svcmesh.store.server.server import StoreServer

WAIT_S: Final = 10.0
"""Maximum time that a call blocks if the cutover state does not change."""
TIMEOUT_S: Final = WAIT_S + 3.0
FORCED_ENTRIES_MAX: Final = 200
"""Limits the log entries for one forced rollback, whose version comes from the network.

Each earlier cutover attempt takes two, so the number is even.
"""


class PollCutoverState(Rpc[str], frozen=True):
    """Carries the arguments of `PauseTracker.poll`. The response is a packed `CutoverState`.

    It needs no permission: it exposes no secrets, and its token may come from the store that is no
    longer authoritative.
    """

    METHOD = "counts.attend"
    CALLERS = AllowedCallers.ALL

    agent: str
    known: str
    is_held: bool
    hops: int


class PauseTracker:
    """Distributes the store cutover state to agents, and collects their pause confirmations.

    During a cutover from Consul, agents must pause their store requests. Each agent calls `poll` in
    a loop, and the leader passes the confirmations to `on_paused`.
    """

    def __init__(self, forwarder: Forwarder, server: StoreServer | None) -> None:
        """Create the tracker. `server` is None on a client agent."""
        self._forwarder, self._server = forwarder, server
        self.on_paused: Callable[[str, int], None] = lambda _agent, _version: None
        """Called with an agent's name and the state version for which it has paused requests."""

    @property
    def methods(self) -> RpcMethods:
        return PollCutoverState.handled_by(self._handle)

    async def poll(
        self, agent: str, known: CutoverState, *, is_held: bool, hops: int = 0
    ) -> CutoverState:
        """Return the leader's cutover state, blocking up to `WAIT_S` while it equals `known`.

        `is_held` reports that the agent has paused as `known` requires and has no requests in
        flight to Consul. An agent that has yet to pause gets an immediate response.

        Raises:
            NoLeaderError: No leader is reachable.
            SvcmeshError: The call failed for another reason, or the response is invalid.
        """
        server = self._server
        if server is not None and server.consensus.is_leader:
            return await self._respond(server, agent, known, is_held=is_held)
        request = PollCutoverState(agent, known.pack(), is_held, hops)
        response = await self._forwarder.call(request, timeout_s=TIMEOUT_S, is_blocking=True)
        try:
            return CutoverState.unpack(response)
        except ValueError as error:
            raise SvcmeshError(f"a server returned an invalid cutover state: {error}") from error

    async def _respond(
        self, server: StoreServer, agent: str, known: CutoverState, *, is_held: bool
    ) -> CutoverState:
        await wait_until_current(server, ConsistencyMode.DEFAULT)
        cutover = server.state.part(CutoverComponent)
        if known.phase is CutoverPhase.FORCED:
            await record_forced_rollback(server, known)
        if is_held:
            self.on_paused(agent, known.version)
        # An agent that has yet to pause must not block, so that it can call again once it has.
        if is_held or known.phase not in PAUSED_PHASES:
            await wait_for_change(server, CUTOVER, lambda: _current_state(cutover) != known, WAIT_S)
        return _current_state(cutover)

    async def _handle(self, request: PollCutoverState, _: float) -> str:
        try:
            known = CutoverState.unpack(request.known)
        except ValueError as error:
            raise RpcError(ErrorCode.REFUSED, f"{request.METHOD}: {error}") from error
        polling = self.poll(request.agent, known, is_held=request.is_held, hops=request.hops)
        return (await for_rpc(polling)).pack()


async def record_forced_rollback(server: StoreServer, forced: CutoverState) -> None:
    """Record in the Raft log that an operator forced a rollback to Consul's store.

    The rollback could not be logged when it happened, so agents report it afterward. This does
    nothing if the log already reflects it.

    Raises:
        NoLeaderError, OutcomeUnknownError: A proposal failed. Call this function again.
    """
    for _ in range(FORCED_ENTRIES_MAX):
        logged = _current_state(server.state.part(CutoverComponent))
        if (phase := next_phase_after_force(logged, forced)) is None:
            return
        # A rejection means that a concurrent call has already taken this step.
        await server.commands.propose(CutoverSet(logged.version, phase.value))


def _current_state(cutover: CutoverComponent) -> CutoverState:
    return CutoverState(cutover.version, cutover.phase)
