"""What is asked of whoever moves the store, what he says of it, and what he works with."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, Final
from uuid import uuid4

from msgspec import Struct, field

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
from svcmesh.store.cutover.driver import Stores, carry_out
from svcmesh.store.cutover.pause_tracker import PauseTracker
from svcmesh.store.results import NoLeaderError
from svcmesh.store.server.server import StoreServer
from svcmesh.store.state import CommandKind
from svcmesh.store.state.cutover_component import CutoverComponent, CutoverPhase

logger = logging.getLogger("store")

NEWS_S: Final = 1.0
"""So long a question for news may wait for some."""


BACK: Final = "back-"
"""Begins the id of a report of the way back."""


class CutoverRequest(Struct, frozen=True):
    """What is to be done."""

    token: str
    """The operator's, at the store that counts."""
    is_dry: bool = False
    """All but the move itself."""
    without: tuple[str, ...] = ()
    """Nodes whose host is off."""
    is_sure: bool = False
    """To move although something may be lost that was named."""
    is_undone: bool = False
    """On the way back: to have our store count again, since Consul's servers do not start."""
    skipped: tuple[str, ...] = ()
    """Kinds of Consul's records to leave out."""


class CutoverStatus(Struct):
    """How an attempt to move the store goes."""

    id: str = field(default_factory=lambda: str(uuid4()))
    lines: list[str] = field(default_factory=list)
    is_over: bool = False
    failure: str = ""
    is_inherited: bool = False
    """Whether another server has begun it: what that has said is not here."""
    news: asyncio.Event = field(default_factory=asyncio.Event)

    def say(self, line: str) -> None:
        """Add a line."""
        logger.info("%s", line)
        self.lines.append(line)
        self.news.set()

    def end(self) -> None:
        """There is no more to come."""
        self.is_over = True
        self.news.set()

    async def wait_for_news(self, seen: int) -> None:
        """Return when there are more than so many lines, or soon."""
        if len(self.lines) <= seen and not self.is_over:
            self.news.clear()
            await is_set_within(self.news, NEWS_S)


class CutoverContext(Struct, frozen=True):
    """What of the agent it works with."""

    config: Callable[[], AgentConfig]
    server: StoreServer
    attendance: PauseTracker
    catalog: Catalog
    events: UserEvents
    members: Callable[[], Sequence[Member]]
    rules: Callable[[], OutgoingTlsPolicy]
    """How Consul's servers are asked that have TLS ..."""
    call_rules: Callable[[], OutgoingTlsPolicy]
    """... and how they are called, as by each other."""
    read: Callable[[str, str], Awaitable[Response]]
    """Answers a GET by what this agent has, given path and query, and a token."""
    survey: Callable[[Collection[str]], Awaitable[Mapping[str, AgentReport]]]
    """Collects the reports of the given nodes; see `survey.py`."""

    def consul(self, token: str) -> ConsulCluster:
        """Consul's servers, asked by a token; to be closed."""
        config = self.config()
        return ConsulCluster(
            config.consul.servers, rules=self.rules, datacenter=config.datacenter, token=token
        )


class Group:
    """Our servers, as their leader sees them."""

    def __init__(self, agent: CutoverContext) -> None:
        self._server, self._attendance = agent.server, agent.attendance

    def said(self) -> CutoverState:
        """Whose store counts, by the log; see `holding.Log`."""
        if not self._server.consensus.is_leader:
            raise NoLeaderError
        counting = self._server.state.part(CutoverComponent)
        return CutoverState(counting.edition, counting.phase)

    async def say(self, phase: CutoverPhase, *, seen: CutoverState) -> None:
        """Have another phase follow a word; see `holding.Log`."""
        await self.do(CommandKind.COUNTS_SET, [seen.edition, phase.value])

    async def switch(self, attempt: Attempt, stores: Stores, is_holding: asyncio.Event) -> None:
        """Have an attempt carried out; `is_holding` is set meanwhile, so that nobody gives it up.

        Raises:
            SvcmeshError: Why the old store counts.
        """
        time = asyncio.get_running_loop().time
        self._attendance.on_held = lambda guest, edition: attempt.note_held(
            guest, edition, now=time()
        )
        is_holding.set()
        try:
            has_moved = await carry_out(attempt, self, stores)
        except NoLeaderError as error:
            raise SvcmeshError(attempt.way.lost) from error
        finally:
            is_holding.clear()
        if not has_moved:
            raise SvcmeshError(f"{attempt.failure}. {attempt.way.stays}")

    async def do(self, kind: CommandKind, body: Sequence[object]) -> Any:  # noqa: ANN401 -- the command's answer
        """Have a command applied as the leader, or not at all."""
        verdict, value = await self._server.commands.propose(kind, body)
        if verdict == "error":
            raise SvcmeshError(value)
        return value
