"""The request, status report and dependencies shared by the store cutover and rollback."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Final
from uuid import uuid4

from msgspec import Struct, field

from gossip import Address
from gossip.serf.events import Member
from svcmesh.catalog.catalog import Catalog
from svcmesh.cluster.lan.events import UserEvents
from svcmesh.config import AgentConfig
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.events import is_set_within
from svcmesh.migration.cutover.consul import ConsulCluster
from svcmesh.migration.cutover.survey import AgentReport
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc import OutgoingTlsPolicy
from svcmesh.store.cutover.attempt import Attempt
from svcmesh.store.cutover.cutover_state import CutoverState
from svcmesh.store.cutover.driver import Stores, run_attempt
from svcmesh.store.cutover.pause_tracker import PauseTracker
from svcmesh.store.results import NoLeaderError, result_of
from svcmesh.store.server.server import StoreServer
from svcmesh.store.state.commands import Command, CutoverSet
from svcmesh.store.state.cutover_component import CutoverComponent, CutoverPhase

logger = logging.getLogger("store")

PROGRESS_WAIT_S: Final = 1.0
"""How long a progress request blocks while there are no new lines."""


ROLLBACK_ID_PREFIX: Final = "back-"
"""The prefix that marks a status report's ID as that of a rollback."""


class CutoverRequest(Struct, frozen=True):
    """The operator's options for a store cutover or rollback."""

    token: str
    """The operator's ACL token, which must be valid in the currently authoritative store."""
    is_dry: bool = False
    """Run the checks and the copy, but do not switch stores (`-dry-run`)."""
    without: tuple[str, ...] = ()
    """Nodes to proceed without, because their hosts are down (`-without`)."""
    is_sure: bool = False
    """Proceed despite the reported risks (`-yes`)."""
    is_undone: bool = False
    """Undo a rollback after which the Consul servers failed to start."""
    skipped: tuple[str, ...] = ()
    """Categories of unsupported Consul records to omit (`-skip`)."""


class CutoverStatus(Struct):
    """The progress and outcome of one cutover or rollback attempt."""

    id: str = field(default_factory=lambda: str(uuid4()))
    lines: list[str] = field(default_factory=list)
    is_over: bool = False
    failure: str = ""
    is_inherited: bool = False
    """Whether a previous leader started the attempt, so its progress lines are unavailable."""
    updated: asyncio.Event = field(default_factory=asyncio.Event)

    def add_line(self, line: str) -> None:
        """Log a progress line and publish it to waiting clients."""
        logger.info("%s", line)
        self.lines.append(line)
        self.updated.set()

    def finish(self) -> None:
        """Mark the attempt as finished and wake waiting clients."""
        self.is_over = True
        self.updated.set()

    async def wait_for_update(self, seen: int) -> None:
        """Wait up to `PROGRESS_WAIT_S` for more than `seen` lines or for the attempt to finish."""
        if len(self.lines) <= seen and not self.is_over:
            self.updated.clear()
            await is_set_within(self.updated, PROGRESS_WAIT_S)


class CutoverContext(Struct, frozen=True):
    """The agent components that a cutover or rollback uses."""

    config: Callable[[], AgentConfig]
    server: StoreServer
    pause_tracker: PauseTracker
    catalog: Catalog
    events: UserEvents
    members: Callable[[], Sequence[Member]]
    join: Callable[[Sequence[Address]], Awaitable[object]]
    """Exchanges member lists with the given LAN addresses, and ignores those that fail."""
    rules: Callable[[], OutgoingTlsPolicy]
    """Returns the TLS policy for HTTPS requests to Consul servers."""
    call_rules: Callable[[], OutgoingTlsPolicy]
    """Returns the TLS policy for RPC connections to Consul servers."""
    read: Callable[[str, str], Awaitable[Response]]
    """Serves a GET request from this agent's own state, given the target and an ACL token."""
    survey: Callable[[Collection[str]], Awaitable[Mapping[str, AgentReport]]]
    """Collects the reports of the given nodes; see `survey.py`."""

    def consul(self, token: str) -> ConsulCluster:
        """Create a client for the Consul servers that uses `token`. The caller must close it."""
        config = self.config()
        return ConsulCluster(
            config.consul.servers, rules=self.rules, datacenter=config.datacenter, token=token
        )


class CutoverLog:
    """The leader's access to the cutover state in the Raft log; implements `driver.Log`."""

    def __init__(self, agent: CutoverContext) -> None:
        self._server, self._pause_tracker = agent.server, agent.pause_tracker

    def committed_state(self) -> CutoverState:
        """Return the committed cutover state. Raises `NoLeaderError` unless this server leads."""
        if not self._server.consensus.is_leader:
            raise NoLeaderError
        active_store = self._server.state.part(CutoverComponent)
        return CutoverState(active_store.version, active_store.phase)

    async def commit_phase(self, phase: CutoverPhase, *, seen: CutoverState) -> None:
        """Commit `phase` as the next cutover state, provided the current state is still `seen`."""
        await self.propose(CutoverSet(seen.version, phase.value))

    async def switch(
        self, attempt: Attempt, stores: Stores, attempt_running: asyncio.Event
    ) -> None:
        """Run a cutover or rollback attempt, which makes the other store authoritative.

        `attempt_running` is set for the duration, so that the attempt is not aborted as abandoned.

        Raises:
            SvcmeshError: The attempt failed, or this server lost leadership.
        """
        time = asyncio.get_running_loop().time
        self._pause_tracker.on_paused = lambda node, version: attempt.record_paused(
            node, version, now=time()
        )
        attempt_running.set()
        try:
            has_moved = await run_attempt(attempt, self, stores)
        except NoLeaderError as error:
            raise SvcmeshError(attempt.direction.lost) from error
        finally:
            attempt_running.clear()
        if not has_moved:
            raise SvcmeshError(f"{attempt.failure}. {attempt.direction.stays}")

    async def propose[Result](self, command: Command[Result]) -> Result:
        """Commit a command on this server as leader, without forwarding, and return its result."""
        return result_of(command, await self._server.commands.propose(command))
