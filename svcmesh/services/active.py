"""This agent's services and checks as they are now: in memory, as probes, and in the catalog.

Nothing here waits for a disk: who changes it has seen to that (`local.py`, `configured.py`).
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from random import Random
from types import MappingProxyType
from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import Body, CheckRecord, HealthStatus, Kind, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.errors import CatalogFullError, RecordTooLargeError
from svcmesh.services.checks.alias import AliasFollower, CatalogNodes, OtherNodes
from svcmesh.services.checks.publishing import check_record, log_turn
from svcmesh.services.checks.runner import CheckRunner, Fact
from svcmesh.services.checks.table import CheckChanged, CheckConfig, CheckTable, ServiceExpired
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.definitions.services import ServiceDefinition
from svcmesh.services.probes.kind import ProbeResult

logger = logging.getLogger("agent.checks")

NO_STATES: Final[Mapping[str, ProbeResult]] = MappingProxyType({})


class ActiveServices:
    """Publishes and withdraws the records of services and checks.

    A service's definition here is without its checks: those are in the table, like all others.
    """

    def __init__(
        self,
        catalog: Catalog,
        checks: CheckConfig,
        *,
        node_name: str,
        docker_socket: str,
        rng: Random,
        on_checked: Callable[[str], object],
        on_expired: Callable[[str], object],
    ) -> None:
        """`on_checked` is told of a check's state, `on_expired` of a service that is to go."""
        self._catalog, self._on_checked, self._on_expired = catalog, on_checked, on_expired
        self._loop = asyncio.get_running_loop()
        self._services: dict[str, ServiceDefinition] = {}
        self.services: Final[Mapping[str, ServiceDefinition]] = self._services
        """By id."""
        self.table: Final = CheckTable(checks, rng=rng)
        """All checks, by id."""
        self.configured_services: set[str] = set()
        """Ids of those that a file defines."""
        self.configured_checks: set[str] = set()
        """Likewise."""
        self.failed: dict[tuple[Kind, str], str] = {}
        """Which of them nobody sees, though this agent has them, and why."""
        self._checks_of: dict[str, dict[str, None]] = {}
        """Ids of checks by service, in the order of their registration; empty: of the node."""
        self._service_then: dict[str, ServiceDefinition | None] = {}
        """By check: its service as it was when the check was registered."""
        self._runner = CheckRunner(self.table, on_fact=self._on_fact, docker_socket=docker_socket)
        nodes = CatalogNodes(catalog.view, catalog.readiness, own_name=node_name)
        self._aliases = AliasFollower(self, self._runner, nodes)

    def follow_by(self, nodes: OtherNodes) -> None:
        """Have aliases of other nodes follow these."""
        self._aliases.follow_by(nodes)

    async def close(self) -> None:
        """End all probes."""
        self._aliases.close()
        await self._runner.close()

    # -- reading ----------------------------------------------------------------------------

    @property
    def failures(self) -> dict[str, str]:
        """`failed` by kind and name, in words."""
        return {f"{kind.name.lower()} {name}": why for (kind, name), why in self.failed.items()}

    def service_records(self) -> list[ServiceRecord]:
        """Services as the catalog shows them."""
        return [definition.record for definition in self.services.values()]

    def check_ids(self, service_id: str) -> Iterator[str]:
        """The checks of a service, or of the node if the id is empty, as they were registered."""
        return iter(self._checks_of.get(service_id, ()))

    def check_record(self, check_id: str) -> CheckRecord:
        """A check as it is now, with output that may not be published yet.

        As in Consul, with the name and tags that its service had when it was registered; in the
        catalog it has those of when it was published.
        """
        state = self.table[check_id]
        service = self._service_then[check_id]
        return check_record(state.definition, service, state.status, state.output)

    def find_check(self, check_id: str) -> CheckRecord | None:
        """A check as `check_record` gives it; None if there is none."""
        return self.check_record(check_id) if check_id in self.table else None

    # -- services ---------------------------------------------------------------------------

    def expect(self, services: Iterable[ServiceDefinition]) -> None:
        """Know services before they are published, so that their checks may come first."""
        for one in services:
            self._services[one.id] = replace(one, checks=())

    def put_service(
        self,
        definition: ServiceDefinition,
        states: Mapping[str, ProbeResult] = NO_STATES,
        *,
        is_configured: bool = False,
    ) -> None:
        """Add or replace a service with its checks. `states`: what checks said before."""
        self.expect([definition])
        _mark(self.configured_services, definition.id, is_configured)
        with self._catalog.view.one_step():
            # The checks first: nobody is to see the new service without them, and so passing.
            for check in definition.checks:
                self.put_check(check, states.get(check.id), is_configured=is_configured)
            self.publish(definition.record)
        self._aliases.services_changed()

    def drop_service(self, service_id: str) -> None:
        """Remove a service with its checks; one that is not there is fine."""
        if self._services.pop(service_id, None) is None:
            return
        self.configured_services.discard(service_id)
        with self._catalog.view.one_step():
            self._catalog.delete_own(Kind.SERVICE, service_id)
            self.failed.pop((Kind.SERVICE, service_id), None)
            for check_id in list(self.check_ids(service_id)):
                self.drop_check(check_id)
        self._aliases.services_changed()

    def publish(self, body: Body) -> None:
        """Publish a record; one that other agents could not take is logged instead."""
        key = body_key(body)
        try:
            self._catalog.put_own(body)
        except (CatalogFullError, RecordTooLargeError) as error:
            logger.error("not published: %s", error)
            self.failed[Kind(key.kind), key.id] = f"is not published, {error}"
        else:
            self.failed.pop((Kind(key.kind), key.id), None)

    # -- checks -----------------------------------------------------------------------------

    def put_check(
        self,
        definition: CheckDefinition,
        state: ProbeResult | None = None,
        *,
        is_configured: bool = False,
    ) -> None:
        """Add or replace a check. `state`: what it said before."""
        check_id = definition.id
        if check_id in self.table:
            if self.table[check_id].definition.service_id != definition.service_id:
                # A file has given the id to another service, of which that state says nothing.
                self.drop_check(check_id)
            else:
                self._unlist(check_id)
        self._checks_of.setdefault(definition.service_id, {})[check_id] = None
        self._service_then[check_id] = self.services.get(definition.service_id)
        _mark(self.configured_checks, check_id, is_configured)
        effects = self.table.put(definition, now=self._loop.time(), state=state)
        self._aliases.check_put(definition)
        self._runner.carry_out(effects)

    def drop_check(self, check_id: str) -> None:
        """Remove a check; one that is not there is fine."""
        if check_id not in self.table:
            return
        service_id = self._unlist(check_id)
        self.configured_checks.discard(check_id)
        del self._service_then[check_id]
        self._runner.carry_out(self.table.remove(check_id))
        self._catalog.delete_own(Kind.CHECK, check_id)
        self.failed.pop((Kind.CHECK, check_id), None)
        self._aliases.check_dropped(check_id, service_id)

    def hurry(self, check_id: str) -> None:
        """Run a new check soon: its state may not hold any more."""
        self.table.hurry(check_id)
        self._runner.carry_out(())

    def report(self, check_id: str, status: HealthStatus, output: str) -> None:
        """Take what a service says of its TTL check."""
        self._runner.carry_out(self.table.report(check_id, status, output, now=self._loop.time()))

    def _unlist(self, check_id: str) -> str:
        service_id = self.table[check_id].definition.service_id
        siblings = self._checks_of[service_id]
        del siblings[check_id]
        if not siblings:
            del self._checks_of[service_id]
        return service_id

    def _on_fact(self, fact: Fact) -> None:
        match fact:
            case CheckChanged():
                state = self.table[fact.check_id]
                if fact.has_turned:
                    log_turn(state)
                if state.checked_at is not None:
                    self._on_checked(fact.check_id)
                service = self.services.get(state.definition.service_id)
                self.publish(check_record(state.definition, service, state.status, state.output))
                self._aliases.check_changed(state.definition)
            case ServiceExpired():
                logger.warning(
                    "service %s: check %s has been critical for too long, deregistering it",
                    fact.service_id,
                    fact.check_id,
                )
                self._on_expired(fact.service_id)


def _mark(marked: set[str], name: str, is_marked: bool) -> None:
    if is_marked:
        marked.add(name)
    else:
        marked.discard(name)
