"""The part of the lookup statistics that runs on a server: it receives and evaluates reports."""

import asyncio
from collections.abc import Callable, Mapping
from math import inf
from typing import Final

from msgspec import Struct

from svcmesh.diagnostics.lookups.collector import AgentRows, LookupCollector, ReportsFullError
from svcmesh.diagnostics.lookups.messages import FailingClient, ListFailingClients, LookupReport
from svcmesh.diagnostics.lookups.recorder import LookupRecorder
from svcmesh.diagnostics.lookups.usage import Usage, find_failing_clients, find_usage
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.tasks import SharedTasks, cancel_and_wait
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.rpc import ErrorCode, RpcError, RpcMethods
from svcmesh.queries.execution import QueryEngine

FAILING_CACHE_S: Final = 1.0
"""How long the failing clients are reused, because every open web UI asks for them."""


class Statistics(Struct, frozen=True):
    """The lookups of the whole datacenter, and how complete they are."""

    usage: Usage
    reporting: frozenset[str]
    """The agents whose reports are current."""
    known_since_utc: int


class LookupServer:
    """Collects the reports of all agents, including this one, and answers queries about them."""

    def __init__(
        self,
        own: LookupRecorder,
        engine: QueryEngine,
        *,
        node_name: str,
        wall_clock: Callable[[], float],
    ) -> None:
        self._own, self._engine = own, engine
        self._node_name, self._wall_clock = node_name, wall_clock
        self._collector = LookupCollector()
        self._failing: list[FailingClient] = []
        self._failing_at = -inf
        self._finding = SharedTasks[None, None]()

    @property
    def methods(self) -> RpcMethods:
        return {
            **LookupReport.handled_by(self._accept),
            **ListFailingClients.handled_by(lambda _request, _timeout_s: self.failing_clients()),
        }

    async def close(self) -> None:
        await cancel_and_wait(self._finding.values())

    async def statistics(
        self, *, since_s: float, service: str | None, only_failed: bool
    ) -> Statistics:
        """Return the statistics of the last `since_s`. See `find_usage` for the parameters."""
        now, now_utc, agents = _now(), self._wall_clock(), self._agents()
        steps = find_usage(
            self._engine,
            agents,
            # Rows have whole seconds.
            since_utc=int(now_utc - since_s),
            service=service,
            only_failed=only_failed,
        )
        known_since_utc = max((one.known_since_utc for one in agents.values()), default=now_utc)
        return Statistics(
            await run_sliced(steps),
            frozenset(node for node, one in agents.items() if one.is_reporting(now)),
            max(int(known_since_utc), self._collector.dropped_utc),
        )

    async def failing_clients(self) -> list[FailingClient]:
        """Return the clients of services that are down or deregistered, the most recent first."""
        if _now() - self._failing_at >= FAILING_CACHE_S:
            await asyncio.shield(self._finding.get_or_start(None, self._find_failing))
        return self._failing

    async def _find_failing(self) -> None:
        now_utc = round(self._wall_clock())
        steps = find_failing_clients(self._engine, self._agents(), now_utc=now_utc)
        self._failing, self._failing_at = await run_sliced(steps), _now()

    def _agents(self) -> Mapping[str, AgentRows]:
        """Return the rows of all agents. This server's own are always current."""
        own, now = self._own, _now()
        agents = dict(self._collector.agents(now=now))
        agents.pop(self._node_name, None)
        if own.counts.is_enabled:
            agents[self._node_name] = AgentRows.of(own.snapshot(), number=0, now=now)
        return agents

    async def _accept(self, report: LookupReport, _timeout_s: float) -> bool:
        now_utc = round(self._wall_clock())
        try:
            return self._collector.accept_untrusted(report, now=_now(), now_utc=now_utc)
        except (DecodeError, ReportsFullError) as error:
            raise RpcError(ErrorCode.REFUSED, str(error)) from error


def _now() -> float:
    return asyncio.get_running_loop().time()
