"""Alias checks, which mirror the worst status among the checks of a service or node.

Output text matches Consul's. Differs from Consul: if a local target has alias checks with local
targets of its own, their status is ignored and their targets are checked instead. An alias
therefore never depends on itself. In Consul, two aliases that follow each other stay critical
indefinitely.

Local targets are tracked directly, and targets on other nodes through the catalog.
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
from svcmesh.services.checks.table import CheckTable, is_inconclusive
from svcmesh.services.definitions.checks import Alias, CheckDefinition
from svcmesh.services.probes.kind import ProbeResult


def alias_result(checks: Iterable[CheckRecord]) -> ProbeResult:
    """Return an alias check's result: the worst status among the aliased `checks`."""
    status, output = HealthStatus.PASSING, "No checks found."
    # Inconclusive failures come last, so that a real failure can still deregister the service.
    for check in sorted(checks, key=lambda check: is_inconclusive(check.output)):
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
    """Return the critical result for an alias check whose target service does not exist."""
    return ProbeResult(
        HealthStatus.CRITICAL, f"Service {service_id} could not be found on node {node}"
    )


def missing_node(node: str) -> ProbeResult:
    """Return the critical result for an alias of a missing node. Consul reports passing."""
    return ProbeResult(HealthStatus.CRITICAL, f"Node {node} could not be found")


def followed_services(alias: Alias, aliases_of: Callable[[str], Iterable[Alias]]) -> list[str]:
    """Return the IDs of the local services that `alias` depends on, with "" for the node.

    `aliases_of` returns a service's alias checks that have local targets. These are followed
    transitively. Each service is visited once, so cycles terminate.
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
    """The state of another node is not available yet, so an alias cannot be evaluated."""


class OtherNodes(Protocol):
    """A source of other nodes' health checks, used to evaluate alias checks."""

    @property
    def own_name(self) -> str:
        """The name of this node."""

    def checks(self, node: str, service_id: str) -> list[CheckRecord] | None:
        """Return a node's own checks, plus those of `service_id` unless it is empty.

        Return None if the node does not exist.

        Raises:
            KeyError: The node has no such service.
            NotKnownYetError: No data is available yet. Watchers are notified when it is.
        """

    def watch(self, node: str, on_change: Callable[[], None]) -> Callable[[], None]:
        """Call `on_change` once when the node or its checks change. Return a cancel function."""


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
    """Updates alias checks when their targets change.

    Changes are batched for one event loop iteration.
    """

    def __init__(self, local: LocalChecks, runner: CheckRunner, nodes: OtherNodes) -> None:
        self._local, self._runner, self._nodes = local, runner, nodes
        self._loop = asyncio.get_running_loop()
        self._aliases: dict[str, Alias] = {}
        self._followed: dict[str, list[str]] = {}
        """Cache of the local service IDs that each alias check depends on, by check ID."""
        self._watches: dict[str, Callable[[], None]] = {}
        """Functions that cancel the watches on other nodes, by alias check ID."""
        self._stale: dict[str, None] = {}
        self._is_due = False

    def close(self) -> None:
        """Stop watching other nodes."""
        for cancel in self._watches.values():
            cancel()
        self._watches.clear()
        self._aliases.clear()

    def set_node_source(self, nodes: OtherNodes) -> None:
        """Use `nodes` as the source of other nodes' checks, and re-evaluate all aliases."""
        self._nodes = nodes
        self._refresh(self._aliases)

    # -- local changes ---------------------------------------------------------------------

    def services_changed(self) -> None:
        """Re-evaluate all aliases after a local service was added, changed or removed."""
        self._refresh(self._aliases)

    def check_put(self, definition: CheckDefinition) -> None:
        """Update the tracked aliases after a local check was added or replaced."""
        if self._aliases.pop(definition.id, None) is not None:
            self._stop_watching(definition.id)
            self._followed.clear()
        if isinstance(definition.source, Alias):
            self._aliases[definition.id] = definition.source
            self._followed.clear()
            self._refresh(self._aliases)

    def check_dropped(self, check_id: str, service_id: str) -> None:
        """Re-evaluate the affected aliases after a local check was removed."""
        if self._aliases.pop(check_id, None) is not None:
            self._stop_watching(check_id)
            self._followed.clear()
            self._refresh(self._aliases)
        else:
            self._followers_refresh(service_id)

    def check_changed(self, definition: CheckDefinition) -> None:
        """Re-evaluate the aliases that depend on a local check whose state changed."""
        if not self._has_local_target(definition.id):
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
        for check_id in filter(self._has_local_target, self._local.check_ids(service_id)):
            yield self._aliases[check_id]

    def _has_local_target(self, check_id: str) -> bool:
        return check_id in self._aliases and self._is_local(self._aliases[check_id])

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
                result = self._local_result(alias_id)
            else:
                self._stop_watching(alias_id)
                refresh = partial(self._refresh, [alias_id])
                self._watches[alias_id] = self._nodes.watch(alias.node, refresh)
                try:
                    result = self._remote_result(alias)
                except NotKnownYetError:
                    continue  # Keep the previous state.
            self._runner.apply_effects(
                self._local.table.follow(
                    alias_id, result.status, result.output, now=self._loop.time()
                )
            )

    def _local_result(self, alias_id: str) -> ProbeResult:
        local, followed = self._local, self._followed_by(alias_id)
        for service_id in filter(None, followed):
            if service_id not in local.services:
                return missing_service(service_id, self._nodes.own_name)
        return alias_result(
            local.check_record(check_id)
            for service_id in followed
            for check_id in local.check_ids(service_id)
            if not self._has_local_target(check_id)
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
    """An `OtherNodes` implementation that reads the local catalog view."""

    def __init__(self, view: CatalogView, readiness: Readiness, *, own_name: str) -> None:
        self._view, self._readiness, self.own_name = view, readiness, own_name

    def checks(self, node: str, service_id: str) -> list[CheckRecord] | None:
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
        if not self._readiness.is_ready:
            return self._readiness.when_ready(on_change)
        watch = self._view.watch((node_topic(node), node_checks_topic(node)), on_change)
        return lambda: self._view.cancel_watch(watch)
