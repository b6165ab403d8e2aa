"""Finds the names that clients ask for, but that have no answer, and asks `absence.py` why.

The lookup statistics only nominate names (`lookups/demand.py`). Each is then resolved in this
agent's catalog, so an outage ends with its repair, and not with the next report of a client.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from msgspec import Struct

from dnsserver.pool import ServicePool
from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import RoutingRecord, WeightedTarget
from svcmesh.catalog.view.change_log import Change, ChangeLog
from svcmesh.catalog.view.departures import Departure
from svcmesh.cluster.wan.health import DcHealth
from svcmesh.cluster.wan.topology import DATACENTERS_MAX
from svcmesh.diagnostics.absence import (
    Absence,
    are_targets_withdrawn,
    best_known,
    classify,
    instances_of,
    is_outdated,
    lacking_targets,
)
from svcmesh.diagnostics.detectors.routing import blamed_for
from svcmesh.diagnostics.lookups.demand import local_selector, own_departure, prepared_query
from svcmesh.diagnostics.lookups.messages import AskedName
from svcmesh.diagnostics.problems import Ref
from svcmesh.diagnostics.recent import Recent
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.time_slicing import TimeSlicer, collect, run_sliced
from svcmesh.queries.execution import QueryEngine
from svcmesh.queries.selection import Selection
from svcmesh.routing.names import split_name
from svcmesh.routing.router import UNRESTRICTED, Routed, Router, Rows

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
    is_withdrawn: bool
    """Whether its instances were withdrawn on request. Otherwise the name has an outage."""
    routed: Routed | None = None
    """The name's evaluated routing policy, if it has one."""
    departures: Sequence[Change] | None = None
    """If the service has no instance left, their known deregistrations, newest first."""
    since_utc: float | None = None
    """When instances last left the name, if that is known."""
    is_denied: bool = False
    """Whether ACLs hide the name from DNS clients that have resolved it before."""
    blames: tuple[Ref, ...] = ()


class Outages:
    """Resolves the names that `asked_names` returns."""

    def __init__(
        self,
        engine: QueryEngine,
        log: ChangeLog,
        router: Router,
        readiness: Readiness,
        asked_names: Callable[[], Awaitable[Sequence[AskedName]]],
    ) -> None:
        self._engine, self._view = engine, engine.view
        self._log, self._router, self._readiness = log, router, readiness
        self._asked = Recent(asked_names, fresh_s=ASKED_FRESH_S)
        self._has_failed: BoundedDict[str, bool] = BoundedDict(DATACENTERS_MAX)
        """Whether each datacenter's servers had failed when it was last listed."""

    def note_datacenters(self, datacenters: Iterable[DcHealth]) -> None:
        for one in datacenters:
            self._has_failed[one.name.lower()] = one.failed_utc is not None

    async def close(self) -> None:
        await self._asked.close()

    async def find(self, age_s_max: float = ASKED_STALE_S) -> list[Unanswered]:
        """Return the names without an answer, unfiltered by ACLs.

        The list is empty while the catalog may be incomplete, which is a problem of its own.
        """
        if self._readiness.doubt is not None:
            return []
        found: list[Unanswered] = []
        policies: dict[RoutingRecord, Departure | None] = {}
        remote: list[str] = []
        slicer, view, log = TimeSlicer(), self._view, self._log
        for asked in await self._asked.get(min(age_s_max, ASKED_STALE_S)):
            if slicer.should_pause:
                await slicer.pause()
            name, service, reported = asked.name, asked.service, asked.departure
            if name == service and is_outdated(reported, log, name):
                reported = None
            departure = best_known(own_departure(self._engine, log, name, service), reported)
            query = prepared_query(self._engine, name, service)
            if asked.is_denied:
                spelled = next((row.record.name for row in view.service_rows(service)), service)
                found.append(Unanswered("" if query else name, spelled, False, is_denied=True))
            elif (policy := view.routing.get(name)) is not None:
                policies[policy] = departure
            elif query is not None:
                selection = Selection.of(query)
                rows = await collect(view.service(service), selection.matches_ignoring_health)
                if not await collect(rows, selection.matches):
                    found.append(await self._local("", service, rows, departure))
            elif (selector := local_selector(view, name, service)) is not None:
                if not await self._router.select(selector, EVERYTHING):
                    rows = instances_of(view, [selector])
                    found.append(await self._local(name, service, rows, departure))
            elif split_name(name).datacenter:
                remote.append(name)
        for routed in await self._without_answer([*policies]):
            policy = routed.policy
            is_withdrawn = are_targets_withdrawn(view, log, routed, policies[policy])
            blames = blamed_for(routed, view, log)
            found.append(Unanswered(policy.id, policy.service, is_withdrawn, routed, blames=blames))
        return found + await self._remote(remote)

    async def _without_answer(self, policies: Sequence[RoutingRecord]) -> list[Routed]:
        results = await self._router.route_all(policies, UNRESTRICTED)
        return [routed for routed in results if not routed.decision.choices]

    async def _local(
        self, name: str, service: str, rows: Rows, departure: Departure | None
    ) -> Unanswered:
        # The name has existed. If no agent saw its instances leave, they may have failed.
        is_withdrawn = classify(rows, departure, self._log) is Absence.WITHDRAWN
        since_utc = None if rows or departure is None else departure.at_utc or None
        for row in self._view.service_rows(service):
            return Unanswered(name, row.record.name, is_withdrawn, since_utc=since_utc)
        departures = await run_sliced(self._log.departures(service))
        service = self._log.spelling_of(service) or service
        return Unanswered(name, service, is_withdrawn, None, departures, since_utc)

    async def _remote(self, names: Sequence[str]) -> list[Unanswered]:
        """Return those of `names` for which their datacenter has no answer."""
        aliases = [_alias(str(number), name) for number, name in enumerate(names)]
        found = []
        for routed in await self._without_answer(aliases):
            name, (target,) = routed.policy.targets[0].name, lacking_targets(routed)
            if isinstance(target.result, ServicePool) and not target.result.absence:
                # The datacenter has been removed.
                is_withdrawn = not self._has_failed.get(target.of.target.datacenter)
            else:
                is_withdrawn = are_targets_withdrawn(self._view, self._log, routed)
            found.append(Unanswered(name, split_name(name).service, is_withdrawn))
        return found


def _alias(policy_id: str, name: str) -> RoutingRecord:
    """Return a policy whose only target is `name`, so that the router can resolve that name."""
    return RoutingRecord(id=policy_id, service=policy_id, targets=(WeightedTarget(name, 1),))
