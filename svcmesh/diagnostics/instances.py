"""Explains the health of a service instance, check by check.

The data comes from one agent's catalog and change log (`catalog/history/change_log.py`). This
module does no I/O. Whether DNS returns the instance is left to `routing/explanation.py`.
"""

from collections.abc import Callable
from enum import StrEnum
from itertools import islice
from typing import Final

from msgspec import Struct

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.history.change_log import Change, ChangeLog
from svcmesh.catalog.records import CheckRecord, is_maintenance
from svcmesh.catalog.view.health import is_served
from svcmesh.catalog.view.rows import CheckRow, ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.detectors.checked_ports import PortMismatch, find_port_mismatches
from svcmesh.diagnostics.detectors.services import CatalogProblems, is_serf_check, known_since
from svcmesh.diagnostics.failure_cause import FailureCause
from svcmesh.lib.loop.time_slicing import collect, run_sliced

STEPS_MAX: Final = 10
"""The most state changes shown per check."""


class CheckKind(StrEnum):
    """What a health check applies to."""

    MEMBER = "member"
    """The `serfHealth` check: whether the node's agent is alive according to gossip."""
    NODE = "node"
    SERVICE = "service"
    MAINTENANCE = "maintenance"
    """Maintenance mode, enabled by an operator."""


class ExplainedCheck(Struct, frozen=True):
    """A check that affects an instance's health, with its recent history."""

    kind: CheckKind
    id: str
    name: str
    status: str
    since_utc: float | None
    """When the check entered this status; None if unknown or before `ChangeLog.since_utc`."""
    seen_by: str
    """The node that runs the check. For `serfHealth`, the local node."""
    output: str
    """The check's output, or the reason for maintenance."""
    excludes: bool
    """Whether this check alone makes the instance unhealthy for DNS."""
    history: tuple[Change, ...]
    """State changes, newest first."""


class ExplainedInstance(Struct, frozen=True):
    """A service instance with all checks that determine its health."""

    node: str
    service_id: str
    service: str
    address: str
    port: int
    is_external: bool
    checks: tuple[ExplainedCheck, ...]
    """Checks that exclude the instance come first."""

    @property
    def is_healthy(self) -> bool:
        """Whether no check excludes the instance. DNS may still leave it out for other reasons."""
        return not any(check.excludes for check in self.checks)


class Explainer:
    """Explains service health from one agent's catalog and change log.

    `own_check` returns a local check by ID, whose output may be newer than the catalog's.
    `only_passing` returns the agent's DNS setting of that name.
    """

    def __init__(
        self,
        view: CatalogView,
        log: ChangeLog,
        *,
        own_name: str,
        own_check: Callable[[str], CheckRecord | None],
        only_passing: Callable[[], bool],
    ) -> None:
        self._view, self._log = view, log
        self._own_name, self._own_check, self._only_passing = own_name, own_check, only_passing

    @property
    def remembers_since_utc(self) -> float:
        """The start of the recorded change history."""
        return self._log.since_utc

    def problems(
        self,
        verdict: Callable[[str, ResultFilter], FailureCause],
        result_filter: ResultFilter,
        *,
        now_utc: float,
    ) -> CatalogProblems:
        """Return a finder for the service and node problems that the caller is allowed to see.

        `verdict` returns why the named member was declared failed.
        """
        return CatalogProblems(
            self._view,
            self._log,
            verdict=verdict,
            result_filter=result_filter,
            now_utc=now_utc,
            only_passing=self._only_passing(),
        )

    async def port_mismatches(self) -> list[PortMismatch]:
        """Scan the catalog for instances whose checks do not test their advertised port."""
        return await run_sliced(find_port_mismatches(self._view))

    async def instances(
        self, name: str, result_filter: ResultFilter, *, matches_id: bool = True
    ) -> list[ExplainedInstance]:
        """Explain the instances with service ID `name`, or those of the service `name`.

        Unhealthy instances come first. Without `matches_id`, only service names are compared.
        """
        nodes = self._view.nodes() if matches_id else ()
        rows = [row for node in nodes if (row := node.services.get(name))]
        # An ID defaults to the service's name. Such an instance must not hide the service's others.
        if not rows or any(row.record.name == name for row in rows):
            rows += self._view.service(name)
        visible = filter(result_filter.instances, dict.fromkeys(rows))
        # A node can be removed while other instances are being explained.
        found = await collect(self._instance(row) for row in visible if row.node.is_shown)
        return sorted(
            found, key=lambda instance: (instance.is_healthy, instance.node, instance.service_id)
        )

    def _instance(self, row: ServiceRow) -> ExplainedInstance:
        node, record = row.node, row.record
        checks = [self._check(check) for check in (*node.node_checks, *row.checks)]
        order = list(CheckKind)
        checks.sort(key=lambda check: (not check.excludes, order.index(check.kind), check.id))
        return ExplainedInstance(
            node=node.name,
            service_id=record.id,
            service=record.name,
            address=record.address or node.body.address,
            port=record.port,
            is_external=not node.is_own,
            checks=tuple(checks),
        )

    def _check(self, row: CheckRow) -> ExplainedCheck:
        record, node = row.record, row.node
        if node.node_id == self._view.local_node_id:
            record = self._own_check(record.id) or record
        kind = _kind(row)
        history = tuple(islice(self._log.of(node.owner, record.id), STEPS_MAX))
        return ExplainedCheck(
            kind=kind,
            id=record.id,
            name=record.name,
            status=record.status,
            since_utc=known_since(record, history[0] if history else None),
            seen_by=self._own_name if kind is CheckKind.MEMBER else node.name,
            output=record.notes if kind is CheckKind.MAINTENANCE else record.output,
            excludes=not is_served(record.status, only_passing=self._only_passing()),
            history=history,
        )


def _kind(row: CheckRow) -> CheckKind:
    if is_serf_check(row):
        return CheckKind.MEMBER
    if is_maintenance(row.record.id):
        return CheckKind.MAINTENANCE
    return CheckKind.SERVICE if row.record.service_id else CheckKind.NODE
