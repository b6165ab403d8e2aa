"""The part of the lookup statistics that runs on a server: it receives and evaluates reports."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.history.departures import Departure
from svcmesh.diagnostics.lookups.collector import AgentRows, LookupCollector, ReportsFullError
from svcmesh.diagnostics.lookups.demand import find_asked_names
from svcmesh.diagnostics.lookups.messages import (
    AskedName,
    FailingClient,
    ListAskedNames,
    ListFailingClients,
    LookupReport,
)
from svcmesh.diagnostics.lookups.recorder import LookupRecorder
from svcmesh.diagnostics.lookups.usage import Usage, find_failing_clients, find_usage
from svcmesh.diagnostics.recent import Recent
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.rpc import ErrorCode, RpcError, RpcMethods
from svcmesh.queries.execution import QueryEngine

FAILING_CACHE_S: Final = 1.0
"""How long failing clients and names are reused, because every web UI and scrape needs them."""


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
        log: ChangeLog,
        remembered: Callable[[AskedName], Departure | None],
        *,
        node_name: str,
        wall_clock: Callable[[], float],
    ) -> None:
        """`remembered` returns a name's departure from earlier reports, also of other servers."""
        self._own, self._engine, self._log, self._remembered = own, engine, log, remembered
        self._node_name, self._wall_clock = node_name, wall_clock
        self._collector = LookupCollector()
        self._failing = Recent(self._find_failing, fresh_s=FAILING_CACHE_S)
        self._asked = Recent(self._find_asked, fresh_s=FAILING_CACHE_S)

    @property
    def methods(self) -> RpcMethods:
        return {
            **LookupReport.handled_by(self._accept),
            **ListFailingClients.handled_by(lambda _request, _timeout_s: self.failing_clients()),
            **ListAskedNames.handled_by(lambda _request, _timeout_s: self.asked_names()),
        }

    async def close(self) -> None:
        await self._failing.close()
        await self._asked.close()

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
        return await self._failing.get(FAILING_CACHE_S)

    async def asked_names(self) -> list[AskedName]:
        """Return the failing names that the clients of any agent still ask for."""
        return await self._asked.get(FAILING_CACHE_S)

    async def _find_failing(self) -> list[FailingClient]:
        now_utc = round(self._wall_clock())
        return await run_sliced(
            find_failing_clients(self._engine, self._log, self._agents(), now_utc=now_utc)
        )

    async def _find_asked(self) -> list[AskedName]:
        now_utc = round(self._wall_clock())
        rows = (row for one in self._agents().values() for row in one.asking_rows(now_utc))
        names = await run_sliced(find_asked_names(self._engine, self._log, rows, now_utc=now_utc))
        # This passes a reason on to new servers, when all agents that saw it have been replaced.
        return [replace(one, departure=one.departure or self._remembered(one)) for one in names]

    def _agents(self) -> Mapping[str, AgentRows]:
        """Return the rows of all agents. This server's own are always current."""
        own, now = self._own, _now()
        agents = dict(self._collector.agents(now=now))
        agents.pop(self._node_name, None)
        if own.counts.is_enabled:
            agents[self._node_name] = AgentRows.of(
                own.snapshot(), number=0, now=now, now_utc=round(self._wall_clock())
            )
        return agents

    async def _accept(self, report: LookupReport, _timeout_s: float) -> bool:
        now_utc = round(self._wall_clock())
        try:
            return self._collector.accept_untrusted(report, now=_now(), now_utc=now_utc)
        except (DecodeError, ReportsFullError) as error:
            raise RpcError(ErrorCode.REFUSED, str(error)) from error


def _now() -> float:
    return asyncio.get_running_loop().time()
