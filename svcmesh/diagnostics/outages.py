"""Finds the names that clients ask for, but that have no answer.

The lookup statistics only nominate names (`lookups/demand.py`). Each is then resolved in this
agent's catalog, so an outage ends with its repair, and not with the next report of a client.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from msgspec import Struct

from dnsserver.names import CONNECT
from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import RoutingRecord, WeightedTarget
from svcmesh.catalog.view.change_log import Change, ChangeLog
from svcmesh.diagnostics.lookups.demand import prepared_query
from svcmesh.diagnostics.lookups.names import bypass_suffix
from svcmesh.diagnostics.recent import Recent
from svcmesh.lib.loop.time_slicing import TimeSlicer, collect, run_sliced
from svcmesh.queries.execution import QueryEngine
from svcmesh.queries.selection import Selection
from svcmesh.routing.names import split_name
from svcmesh.routing.router import Caller, Routed, Router
from svcmesh.routing.selectors import Selector

ASKED_FRESH_S: Final = 2.0
ASKED_STALE_S: Final = 10.0


class Unanswered(Struct, frozen=True):
    """A name that is in use and has no answer."""

    name: str
    """As in the lookup statistics: `db`, `replica.db`, `db.connect` or `db.service.dc2`.

    Empty for a prepared query, whose name a token for the service may not be allowed to read.
    """
    service: str
    """Spelled as it is or was registered, because ACL rules grant only their own spelling."""
    routed: Routed | None = None
    """The name's evaluated routing policy, if it has one."""
    departures: Sequence[Change] | None = None
    """If the service has no instance left, their known deregistrations, newest first."""


class Outages:
    """Resolves the names that `asked_names` returns, each of which comes with its service."""

    def __init__(
        self,
        engine: QueryEngine,
        log: ChangeLog,
        router: Router,
        readiness: Readiness,
        asked_names: Callable[[], Awaitable[Sequence[tuple[str, str]]]],
    ) -> None:
        self._engine, self._view = engine, engine.view
        self._log, self._router, self._readiness = log, router, readiness
        self._asked = Recent(asked_names, fresh_s=ASKED_FRESH_S)

    async def close(self) -> None:
        await self._asked.close()

    async def find(self, age_s_max: float = ASKED_STALE_S) -> list[Unanswered]:
        """Return the names without an answer, unfiltered by ACLs.

        The list is empty while the catalog may be incomplete, which is a problem of its own.
        """
        if self._readiness.doubt is not None:
            return []
        found: list[Unanswered] = []
        policies: list[RoutingRecord] = []
        remote: list[str] = []
        slicer, bypass = TimeSlicer(), bypass_suffix(self._view)
        for name, service in await self._asked.get(min(age_s_max, ASKED_STALE_S)):
            if slicer.should_pause:
                await slicer.pause()
            if (policy := self._view.routing.get(name)) is not None:
                policies.append(policy)
            elif (query := prepared_query(self._engine, name, service)) is not None:
                if not await collect(self._view.service(service), Selection.of(query).matches):
                    found.append(await self._local("", service))
            elif (selector := _local_selector(name.removesuffix(bypass), service)) is not None:
                if not await self._router.select(selector, EVERYTHING):
                    found.append(await self._local(name, service))
            elif split_name(name).datacenter:
                remote.append(name)
        found += [
            Unanswered(routed.policy.id, routed.policy.service, routed)
            for routed in await self._without_answer(policies)
        ]
        aliases = [_alias(str(number), name) for number, name in enumerate(remote)]
        for routed in await self._without_answer(aliases):
            name = routed.policy.targets[0].name
            found.append(Unanswered(name, split_name(name).service))
        return found

    async def _without_answer(self, policies: Sequence[RoutingRecord]) -> list[Routed]:
        results = await self._router.route_all(policies, Caller())
        return [routed for routed in results if not routed.decision.choices]

    async def _local(self, name: str, service: str) -> Unanswered:
        for row in self._view.service_rows(service):
            return Unanswered(name, row.record.name)
        departures = await run_sliced(self._log.departures(service))
        return Unanswered(name, self._log.spelling_of(service) or service, departures=departures)


def _local_selector(name: str, service: str) -> Selector | None:
    """Return the selector for a name of `service`, or None if it is in another datacenter."""
    if name == service:
        return Selector(service)
    if name == f"{service}.connect":
        return Selector(CONNECT + service)
    tag = name.removesuffix(f".{service}")
    return None if tag == name else Selector(service, tag)


def _alias(policy_id: str, name: str) -> RoutingRecord:
    """Return a policy whose only target is `name`, so that the router can resolve that name."""
    return RoutingRecord(id=policy_id, service=policy_id, targets=(WeightedTarget(name, 1),))
