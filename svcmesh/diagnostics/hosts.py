"""The state of every host in the datacenter, for the web UI's map. This module does no I/O.

A host is a gossip member, a catalog node, or usually both. `HostTable` numbers the changes to
hosts, so that a client that polls thousands of them receives only the few that changed.
"""

from collections.abc import Callable, Generator, Mapping, Sequence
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
from svcmesh.catalog.history.flapping import Flaps
from svcmesh.catalog.records import NODE_MAINTENANCE, HealthStatus, NodeRecord
from svcmesh.catalog.view.maintenance import is_planned
from svcmesh.catalog.view.rows import CheckRow, NodeRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.common.tags import is_server
from svcmesh.diagnostics.detectors.services import explain_missing_output, is_serf_check
from svcmesh.diagnostics.problems import Problem, Severity
from svcmesh.services.checks.output_summary import summarize_output

FULL_SCAN_S: Final = 10.0
STEP: Final = 100
"""Number of hosts to compare before yielding to the event loop."""
REMOVED_MAX: Final = 1000
"""The most removed hosts that are remembered. A client that missed more gets the whole list."""
ALONE_REASON: Final = "this agent cannot reach any other agent"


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
    FLAPPING = "flapping"
    """Its agent, or a check of the whole node, fails and recovers repeatedly."""
    WARNING = "warning"
    """A check has a warning, or the agent has a problem such as a full disk."""
    ALIVE = "alive"


class HostStatus(NamedTuple):
    state: HostState
    reason: str = ""


class Remarks(NamedTuple):
    """The faults of a host that neither gossip nor the status of its checks shows."""

    flapping: str = ""
    """Describes what is flapping, if anything."""
    problem: str = ""
    """The text of its agent's worst problem, if any."""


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
    remarks: Remarks | None = None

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
        self._remarks: Mapping[str, Remarks] = {}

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

    def refresh(
        self, gossip: Gossip, view: CatalogView, remarks: Mapping[str, Remarks], *, now: float
    ) -> Generator[None]:
        """Bring the table up to date, in time slices. Only one refresh may run at a time.

        Changes of state and changes in the catalog are found at once. Gossip does not log other
        changes, such as a member's new tags, so all hosts are compared every `FULL_SCAN_S`.
        """
        index, self._catalog_index = self._catalog_index, view.index
        new_count = gossip.accusation_count - self._accusation_count
        self._accusation_count += new_count
        names: list[str] = [*gossip.accused(new_count), *self._remarks, *remarks]
        self._remarks = remarks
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
        state = member, index, gossip.is_suspect(name), self._remarks.get(name)
        if known is None or state != (
            known.member,
            known.catalog_index,
            known.is_suspect,
            known.remarks,
        ):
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


def remarks_of(
    flapping: Mapping[CheckRow, Flaps], problems: Sequence[Problem]
) -> dict[str, Remarks]:
    """Return the remarks by host name, from the flapping checks and the problems of agents."""
    ranks = [*Severity]
    worst_last = sorted(problems, key=lambda one: ranks.index(one.severity), reverse=True)
    texts = {one.name: one.text for one in worst_last if one.name}
    found = {name: Remarks(problem=text) for name, text in texts.items()}
    for check, flaps in flapping.items():
        if not check.record.service_id:
            name = check.node.name
            what = "its agent" if is_serf_check(check) else f"check “{check.record.name}”"
            text = f"{what} fails and recovers repeatedly"
            output = summarize_output(flaps.text)
            found[name] = Remarks(f"{text}: {output}" if output else text, texts.get(name, ""))
    return found


def status_of(
    host: Host,
    result_filter: ResultFilter,
    verdict: Callable[[str], str],
    remarks: Remarks,
    *,
    is_alone: bool,
) -> HostStatus:
    """Return a host's state and its whole reason, as far as the caller is allowed to read them.

    `verdict` returns why the named member is suspected or was declared failed. `remarks` are those
    that the caller may see. `is_alone` says that this agent has lost all its peers, so that its
    verdicts on them mean nothing.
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
    if is_alone and (has_failed or host.is_suspect):
        status = HostStatus(HostState.UNKNOWN, ALONE_REASON)
    elif has_failed:
        status = HostStatus(HostState.FAILED, verdict(host.name))
    elif member is not None and host.is_suspect:
        reason = "its agent is restarting" if AWAY_TAG in member.tags else verdict(host.name)
        status = HostStatus(HostState.SUSPECTED, reason)
    elif member is None and not checks:
        readable = "" if result_filter.checks is None else " that your token can read"
        status = HostStatus(HostState.UNKNOWN, f"has no agent and no health check{readable}")
    else:
        status = _status_of_live_host(checks, remarks)
    maintenance = next((check for check in checks if check.record.id == NODE_MAINTENANCE), None)
    if maintenance is None:
        return status
    notes = maintenance.record.notes
    # Maintenance does not hide the loss of a server, which affects the quorum.
    if has_failed and host.is_server:
        return HostStatus(status.state, _joined(status.reason, f"it is in maintenance: {notes}"))
    failure = f"it has failed: {status.reason}" if status.state is HostState.FAILED else ""
    return HostStatus(HostState.MAINTENANCE, _joined(notes, failure))


def _status_of_live_host(checks: Sequence[CheckRow], remarks: Remarks) -> HostStatus:
    """Return the first state that applies, with the reasons for all of them."""
    reasons = {
        HostState.FAILING: _describe_checks(checks, HealthStatus.CRITICAL),
        HostState.FLAPPING: remarks.flapping,
        HostState.WARNING: _joined(_describe_checks(checks, HealthStatus.WARNING), remarks.problem),
    }
    state = next((state for state, reason in reasons.items() if reason), HostState.ALIVE)
    return HostStatus(state, _joined(*reasons.values()))


def _describe_checks(checks: Sequence[CheckRow], status: str) -> str:
    """Describe the checks with a status. Those of instances in maintenance do not count."""
    found = [one.record for one in checks if one.record.status == status and not is_planned(one)]
    if not found:
        return ""
    first, *others = found
    output = summarize_output(first.output) or explain_missing_output(first)
    more = f" (and {len(others)} more)" if others else ""
    return f"{first.service_name or first.name}: {output}{more}"


def _joined(*reasons: str) -> str:
    return "; ".join(filter(None, reasons))
