"""The state of every host in the datacenter, for the web UI's map. This module does no I/O.

A host is a gossip member, a catalog node, or usually both. `HostTable` numbers the changes to
hosts, so that a client that polls thousands of them receives only the few that changed.
"""

from collections.abc import Callable, Generator, Sequence
from enum import StrEnum
from itertools import takewhile
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct

from gossip import Gossip
from gossip.serf.events import Member, MemberStatus
from gossip.serf.restart_grace import AWAY_TAG
from gossip.types import MemberName
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import NODE_MAINTENANCE, HealthStatus, NodeRecord
from svcmesh.catalog.view.maintenance import is_planned
from svcmesh.catalog.view.rows import CheckRow, NodeRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.lan.tags import is_server
from svcmesh.diagnostics.detectors.services import explain_missing_output, is_serf_check
from svcmesh.services.checks.output_summary import summarize_output

FULL_SCAN_S: Final = 10.0
STEP: Final = 100
"""Number of hosts to compare before yielding to the event loop."""
REMOVED_MAX: Final = 1000
"""The most removed hosts that are remembered. A client that missed more gets the whole list."""


class HostState(StrEnum):
    """The state of a host. If several apply, the first one counts."""

    LEFT = "left"
    MAINTENANCE = "maintenance"
    UNKNOWN = "unknown"
    """This agent has no evidence: it is cut off itself, or nothing checks the external node."""
    FAILED = "failed"
    SUSPECTED = "suspected"
    FAILING = "failing"
    """Alive, with a critical check."""
    WARNING = "warning"
    ALIVE = "alive"


class HostStatus(NamedTuple):
    state: HostState
    reason: str = ""


class Host(Struct, frozen=True, gc=False):
    """One version of a host. A removed host has neither `member` nor `node`."""

    name: str
    revision: int
    """The table's revision when the host last changed."""
    node: NodeRow | None = None
    record: NodeRecord | None = None
    """The node's record. It outlives `node`, so that a host that has left stays in its zone."""
    member: Member | None = None
    catalog_index: int = 0
    """The index of the last change to the node, its services or its checks."""
    is_suspect: bool = False

    @property
    def is_removed(self) -> bool:
        return self.member is None and self.node is None

    @property
    def is_server(self) -> bool:
        return self.member is not None and is_server(self.member.tags)


class HostTable:
    """All hosts, ordered by their last change."""

    def __init__(self) -> None:
        self.revision = 0
        """Incremented by every change to a host."""
        self.oldest_revision = 0
        """The earliest revision for which `changed_since` includes all removals."""
        self._hosts: dict[str, Host] = {}
        self._removed: dict[str, Host] = {}
        self._catalog_index = self._accusation_count = 0
        self._full_scan_at = -inf

    def hosts(self) -> list[Host]:
        """Return the hosts that have not been removed."""
        return [*self._hosts.values()]

    def changed_since(self, revision: int) -> list[Host]:
        """Return the hosts that were added, changed or removed after `revision`."""
        return [
            host
            for table in (self._removed, self._hosts)
            for host in takewhile(lambda one: one.revision > revision, reversed(table.values()))
        ]

    def refresh(self, gossip: Gossip, view: CatalogView, *, now: float) -> Generator[None]:
        """Bring the table up to date, in time slices. Only one refresh may run at a time.

        Changes of state and changes in the catalog are found at once. Gossip does not log other
        changes, such as a member's new tags, so all hosts are compared every `FULL_SCAN_S`.
        """
        index, self._catalog_index = self._catalog_index, view.index
        new_count = gossip.accusation_count - self._accusation_count
        self._accusation_count += new_count
        names: list[str] = [*gossip.accused(new_count)]
        if now >= self._full_scan_at:
            self._full_scan_at = now + FULL_SCAN_S
            names += [*self._hosts, *(member.name for member in gossip.members())]
            yield
        if index != self._catalog_index:
            nodes = view.nodes()
            names += [
                one.name for one in nodes if one.checks_index > index or one.rows_index > index
            ]
            yield
            names += [
                one.name for one in self._hosts.values() if one.node and not one.node.is_shown
            ]
        for number, name in enumerate(dict.fromkeys(names)):
            if number % STEP == 0:
                yield
            self._update(MemberName(name), gossip, view)

    def _update(self, name: MemberName, gossip: Gossip, view: CatalogView) -> None:
        member, node, known = gossip.member(name), view.node(name), self._hosts.get(name)
        if node is not None and node.name != name:
            node = None  # The catalog ignores case, but gossip does not.
        if member is None and node is None:
            if known is not None:
                self._remove(name)
            return
        index = 0 if node is None else max(node.rows_index, node.checks_index)
        state = member, index, gossip.is_suspect(name)
        if known is None or (known.member, known.catalog_index, known.is_suspect) != state:
            record = node.record if node else known.record if known else None
            self.revision += 1
            self._removed.pop(name, None)
            self._hosts.pop(name, None)
            self._hosts[name] = Host(name, self.revision, node, record, *state)

    def _remove(self, name: str) -> None:
        self.revision += 1
        del self._hosts[name]
        self._removed[name] = Host(name, self.revision)
        if len(self._removed) > REMOVED_MAX:
            self.oldest_revision = self._removed.pop(next(iter(self._removed))).revision


def status_of(
    host: Host, result_filter: ResultFilter, verdict: Callable[[str], str], *, is_alone: bool
) -> HostStatus:
    """Return a host's state and its reason, from the checks that the caller is allowed to read.

    `verdict` returns why the named member is suspected or was declared failed. `is_alone` says
    that this agent has lost all its peers, so that its verdicts on them mean nothing.
    """
    member, node = host.member, host.node
    has_left = member is not None and member.status in (MemberStatus.LEAVING, MemberStatus.LEFT)
    # An external node can take the name of a member that has left.
    if has_left and (node is None or node.is_own):
        return HostStatus(HostState.LEFT, "left the cluster")
    checks = [] if node is None else [*filter(result_filter.checks, node.all_checks())]
    has_failed = any(
        is_serf_check(check) and check.record.status == HealthStatus.CRITICAL for check in checks
    ) or (member is not None and member.status is MemberStatus.FAILED)
    maintenance = next((check for check in checks if check.record.id == NODE_MAINTENANCE), None)
    # Maintenance does not hide the loss of a server, which affects the quorum.
    if maintenance is not None and not (has_failed and host.is_server):
        return HostStatus(HostState.MAINTENANCE, maintenance.record.notes)
    if is_alone and (has_failed or host.is_suspect):
        return HostStatus(HostState.UNKNOWN, "this agent cannot reach any other agent")
    if has_failed:
        return HostStatus(HostState.FAILED, verdict(host.name))
    if member is not None and host.is_suspect:
        reason = "its agent is restarting" if AWAY_TAG in member.tags else verdict(host.name)
        return HostStatus(HostState.SUSPECTED, reason)
    if member is None and not checks:
        readable = "" if result_filter.checks is None else " that your token can read"
        return HostStatus(HostState.UNKNOWN, f"has no agent and no health check{readable}")
    return _status_of_checks(checks)


def _status_of_checks(checks: Sequence[CheckRow]) -> HostStatus:
    """Return the state of a live host. Instances in maintenance mode do not affect it."""
    for status, state in (
        (HealthStatus.CRITICAL, HostState.FAILING),
        (HealthStatus.WARNING, HostState.WARNING),
    ):
        found = [
            one.record for one in checks if one.record.status == status and not is_planned(one)
        ]
        if found:
            first, *others = found
            output = summarize_output(first.output) or explain_missing_output(first)
            more = f" (and {len(others)} more)" if others else ""
            return HostStatus(state, f"{first.service_name or first.name}: {output}{more}")
    return HostStatus(HostState.ALIVE)
