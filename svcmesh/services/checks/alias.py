"""What an alias check says: the worst of the checks that it follows, in Consul's words.

Differs from Consul: an alias never follows itself, and what another alias says counts by the checks
which that one follows. In Consul two aliases that follow each other stay critical for ever.

Aliases are kept up to date with this node's checks, and by the catalog with those of other nodes.
"""

import asyncio
from collections.abc import Callable, Container, Iterable
from functools import partial
from typing import Protocol

from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import CheckRecord, HealthStatus
from svcmesh.catalog.view.topics import node_checks_topic, node_topic
from svcmesh.catalog.view.view import CatalogView
from svcmesh.services.checks.runner import CheckRunner
from svcmesh.services.checks.table import CheckTable
from svcmesh.services.definitions.checks import Alias, CheckDefinition
from svcmesh.services.probes.kind import ProbeResult


def alias_result(checks: Iterable[CheckRecord]) -> ProbeResult:
    """The state of an alias of what has these checks."""
    status, output = HealthStatus.PASSING, "No checks found."
    for check in checks:
        if check.status == HealthStatus.PASSING:
            if status is HealthStatus.PASSING:
                output = "All checks passing."
            continue
        failing = f'Aliased check "{check.name}" failing: {check.output}'
        if check.status == HealthStatus.CRITICAL:
            return ProbeResult(HealthStatus.CRITICAL, failing)
        status, output = HealthStatus.WARNING, failing
    return ProbeResult(status, output)


def missing_service(service_id: str, node: str) -> ProbeResult:
    """The state of an alias of a service that is not there."""
    return ProbeResult(
        HealthStatus.CRITICAL, f"Service {service_id} could not be found on node {node}"
    )


def missing_node(node: str) -> ProbeResult:
    """The state of an alias of a node that is not there. Consul has it passing."""
    return ProbeResult(HealthStatus.CRITICAL, f"Node {node} could not be found")


def followed_services(alias: Alias, aliases_of: Callable[[str], Iterable[Alias]]) -> list[str]:
    """The services of this node whose own checks count for an alias, the node itself as the last.

    `aliases_of` gives a service's checks that are aliases on this node. Each service is followed
    once, so a ring of aliases ends.
    """
    found = dict.fromkeys((alias.service_id, ""))
    pending = list(found)
    while pending:
        for other in aliases_of(pending.pop()):
            if other.service_id not in found:
                found[other.service_id] = None
                pending.append(other.service_id)
    return list(found)


class NotKnownYetError(Exception):
    """What is asked about may exist, and nobody can say now."""


class OtherNodes(Protocol):
    """What is known of other nodes."""

    @property
    def own_name(self) -> str:
        """The name of this node."""

    def checks(self, node: str, service_id: str) -> list[CheckRecord] | None:
        """The checks of a node, and of one of its services unless the id is empty.

        Raises:
            KeyError: The node has no such service. None: there is no such node.
            NotKnownYetError: Whoever watches the node is called when it is known.
        """

    def watch(self, node: str, on_change: Callable[[], None]) -> Callable[[], None]:
        """Call `on_change` once, when the node or its checks change; returns how to forget it."""


class LocalChecks(Protocol):
    """The services and checks of this node."""

    @property
    def services(self) -> Container[str]:
        """The IDs of the registered services."""

    @property
    def table(self) -> CheckTable: ...

    def check_ids(self, service_id: str) -> Iterable[str]:
        """Return the IDs of a service's checks, or of the node's if `service_id` is empty."""

    def check_record(self, check_id: str) -> CheckRecord: ...


class AliasFollower:
    """Sets the state of every alias whenever what it follows has changed.

    Changes are gathered for one turn of the event loop, and looked at together.
    """

    def __init__(self, local: LocalChecks, runner: CheckRunner, nodes: OtherNodes) -> None:
        self._local, self._runner, self._nodes = local, runner, nodes
        self._loop = asyncio.get_running_loop()
        self._aliases: dict[str, Alias] = {}
        self._followed: dict[str, list[str]] = {}
        """Services of this node by the alias that follows them; emptied when that may change."""
        self._watches: dict[str, Callable[[], None]] = {}
        """How to stop watching other nodes, by alias."""
        self._stale: dict[str, None] = {}
        self._is_due = False

    def close(self) -> None:
        """Stop watching other nodes."""
        for cancel in self._watches.values():
            cancel()
        self._watches.clear()
        self._aliases.clear()

    def follow_by(self, nodes: OtherNodes) -> None:
        """Know other nodes by these from now on."""
        self._nodes = nodes
        self._refresh(self._aliases)

    # -- local changes ---------------------------------------------------------------------

    def services_changed(self) -> None:
        """A service came, changed or went."""
        self._refresh(self._aliases)

    def check_put(self, definition: CheckDefinition) -> None:
        """A check came, or was replaced."""
        if self._aliases.pop(definition.id, None) is not None:
            self._stop_watching(definition.id)
            self._followed.clear()
        if isinstance(definition.source, Alias):
            self._aliases[definition.id] = definition.source
            self._followed.clear()
            self._refresh(self._aliases)

    def check_dropped(self, check_id: str, service_id: str) -> None:
        """A check is gone."""
        if self._aliases.pop(check_id, None) is not None:
            self._stop_watching(check_id)
            self._followed.clear()
            self._refresh(self._aliases)
        else:
            self._followers_refresh(service_id)

    def check_changed(self, definition: CheckDefinition) -> None:
        """The state of a check has changed."""
        if definition.id not in self._aliases:
            self._followers_refresh(definition.service_id)

    # -- refreshing -------------------------------------------------------------------------

    def _followers_refresh(self, service_id: str) -> None:
        if self._aliases:
            self._refresh(
                alias_id
                for alias_id in self._aliases
                if not service_id or service_id in self._followed_by(alias_id)
            )

    def _followed_by(self, alias_id: str) -> list[str]:
        followed = self._followed.get(alias_id)
        if followed is None:
            followed = followed_services(self._aliases[alias_id], self._aliases_of)
            self._followed[alias_id] = followed
        return followed

    def _aliases_of(self, service_id: str) -> Iterable[Alias]:
        for check_id in self._local.check_ids(service_id):
            alias = self._aliases.get(check_id)
            if alias is not None and self._is_local(alias):
                yield alias

    def _is_local(self, alias: Alias) -> bool:
        return not alias.node or alias.node.lower() == self._nodes.own_name.lower()

    def _refresh(self, alias_ids: Iterable[str]) -> None:
        for alias_id in alias_ids:
            self._stale[alias_id] = None
        if self._stale and not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._refresh_stale)

    def _refresh_stale(self) -> None:
        self._is_due = False
        stale, self._stale = self._stale, {}
        for alias_id in stale:
            alias = self._aliases.get(alias_id)
            if alias is None:
                continue
            if self._is_local(alias):
                result = self._local_result(alias_id, alias)
            else:
                self._stop_watching(alias_id)
                refresh = partial(self._refresh, [alias_id])
                self._watches[alias_id] = self._nodes.watch(alias.node, refresh)
                try:
                    result = self._remote_result(alias)
                except NotKnownYetError:
                    continue  # the last state counts
            self._runner.carry_out(
                self._local.table.follow(
                    alias_id, result.status, result.output, now=self._loop.time()
                )
            )

    def _local_result(self, alias_id: str, alias: Alias) -> ProbeResult:
        local = self._local
        if alias.service_id and alias.service_id not in local.services:
            return missing_service(alias.service_id, self._nodes.own_name)
        return alias_result(
            local.check_record(check_id)
            for service_id in self._followed_by(alias_id)
            for check_id in local.check_ids(service_id)
            if check_id not in self._aliases
        )

    def _remote_result(self, alias: Alias) -> ProbeResult:
        try:
            checks = self._nodes.checks(alias.node, alias.service_id)
        except KeyError:
            return missing_service(alias.service_id, alias.node)
        return missing_node(alias.node) if checks is None else alias_result(checks)

    def _stop_watching(self, alias_id: str) -> None:
        cancel = self._watches.pop(alias_id, None)
        if cancel is not None:
            cancel()


class CatalogNodes:
    """`OtherNodes` from the catalog view."""

    def __init__(self, view: CatalogView, readiness: Readiness, *, own_name: str) -> None:
        self._view, self._readiness, self.own_name = view, readiness, own_name

    def checks(self, node: str, service_id: str) -> list[CheckRecord] | None:
        """As `OtherNodes.checks`."""
        if not self._readiness.is_ready:
            raise NotKnownYetError
        row = self._view.node(node)
        if row is None:
            return None
        rows = row.node_checks
        if service_id:
            rows += row.services[service_id].checks
        return [check.record for check in rows]

    def watch(self, node: str, on_change: Callable[[], None]) -> Callable[[], None]:
        """As `OtherNodes.watch`."""
        if not self._readiness.is_ready:
            return self._readiness.when_ready(on_change)
        watch = self._view.watch((node_topic(node), node_checks_topic(node)), on_change)
        return lambda: self._view.cancel_watch(watch)
