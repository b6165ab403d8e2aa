"""Services and nodes that are not well, by their checks: with causes, where and since when.

A node that fails takes its services along: they are named with the node, and only those that have
no other instance left are problems of their own. What comes and goes is one steady problem. No I/O.
"""

from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from itertools import chain
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import CheckRecord, HealthStatus, NodeId, is_maintenance
from svcmesh.catalog.view.change_log import Change, ChangeLog
from svcmesh.catalog.view.flapping import Flaps
from svcmesh.catalog.view.rows import SERF_CHECK_ID, CheckRow, NodeRow, ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.failure_cause import FailureCause
from svcmesh.diagnostics.output_summary import alike, gist
from svcmesh.diagnostics.problems import Cause, Problem, Ref, Severity, Subject
from svcmesh.diagnostics.references import services_named
from svcmesh.lib.loop.time_slicing import in_turns

CAUSES_MAX: Final = 5
"""How many causes of a problem are listed; all are counted."""
ABOUT: Final = ("runbook", "dashboard", "team")
"""What whoever mends a service looks for first, by its name in the service's metadata."""
STEP: Final = 50
"""Checks whose reasons are told before others get their turn."""
LOOK_STEP: Final = 500
"""The same for a look at each."""
SILENT: Final = "does not answer"
NO_REASON: Final = "its check gives no reason"


Against = Sequence[tuple[CheckRow, ServiceRow | None]]
"""Checks that are not well, each with the instance that it has out, if it is not all of a node."""


class Reasons(Struct, frozen=True):
    """Why something is not well."""

    causes: tuple[Cause, ...]
    """Equal ones once: the most frequent first, then the newest."""
    more: int
    """Checks besides those that the causes stand for."""
    began_utc: float | None
    """When the first one failed; None: longer than is remembered."""
    last_utc: float | None
    """When the last one did, of those that are remembered."""


class CatalogProblems:
    """Finds what the catalog knows of. The cost is that of the checks that are not passing."""

    def __init__(
        self,
        view: CatalogView,
        log: ChangeLog,
        *,
        verdict: Callable[[str, ResultFilter], FailureCause],
        sight: ResultFilter,
        now_utc: float,
        only_passing: bool = False,
    ) -> None:
        """Begin; `find` looks at the checks.

        Args:
            view: What there is.
            log: Since when, and what comes and goes.
            verdict: Says why the member of some name was declared failed.
            sight: What may be told of.
            now_utc: By it is judged what flaps.
            only_passing: DNS leaves out instances that warn.
        """
        self._view, self._log, self._verdict, self._sight = view, log, verdict, sight
        self._now_utc, self._only_passing = now_utc, only_passing
        self._flaps: dict[CheckRow, Flaps] = {}
        self._node_checks: dict[NodeRow, list[CheckRow]] = {}
        """Those that take out all of a node."""
        self._own_checks: dict[ServiceRow, list[CheckRow]] = {}
        """Those that take out one instance."""
        self._unsteady_nodes: dict[NodeRow, list[CheckRow]] = {}
        self._unsteady_rows: dict[ServiceRow, list[CheckRow]] = {}
        """Likewise those that do so at times."""
        self._warning: list[CheckRow] = []

    def _look(self) -> Generator[None, None, None]:
        """Go through the checks that are not well, or not always."""
        self._flaps = self._find_flaps()
        for status in (HealthStatus.CRITICAL, HealthStatus.WARNING):
            excludes = status is HealthStatus.CRITICAL or self._only_passing
            for number, check in enumerate(self._view.checks_in_state(status), 1):
                if number % LOOK_STEP == 0:
                    yield
                if check in self._flaps or not self._sees(check):
                    continue
                if excludes:
                    _sort_in(check, self._node_checks, self._own_checks)
                else:
                    self._warning.append(check)
        for check, flaps in self._flaps.items():
            if flaps.goes_out or self._only_passing:
                _sort_in(check, self._unsteady_nodes, self._unsteady_rows)
            else:
                self._warning.append(check)

    def _sees(self, check: CheckRow) -> bool:
        return self._sight.checks is None or self._sight.checks(check)

    def _find_flaps(self) -> dict[CheckRow, Flaps]:
        found, now_utc = {}, self._now_utc
        unsteady = self._log.unsteady.flapping(now_utc=now_utc)
        for (node_id, name, check_id), flaps in unsteady.items():
            node = self._view.node(name or self._view.node_name(NodeId(node_id)))
            check = (
                None if node is None or node.is_own != bool(node_id) else node.checks.get(check_id)
            )
            if check is None or flaps.is_out(check.record.status, now_utc=now_utc):
                continue
            if self._sees(check):
                found[check] = flaps
        return found

    async def find(self) -> list[Problem]:
        """All problems, in no order."""
        return await in_turns(self._find())

    def _find(self) -> Generator[None, None, list[Problem]]:
        yield from self._look()
        missing: dict[str, dict[ServiceRow, None]] = {}
        """Instances that are left out of answers, always or at times, by service."""
        for node in (*self._node_checks, *self._unsteady_nodes):
            for row in filter(self._sight.instances, node.services.values()):
                missing.setdefault(row.record.name.lower(), {})[row] = None
            yield
        for row in (*self._own_checks, *self._unsteady_rows):
            missing.setdefault(row.record.name.lower(), {})[row] = None
        found: list[Problem] = []
        for name, rows in missing.items():
            # Some may go meanwhile.
            if left := [row for row in rows if row.is_shown]:
                found += yield from self._service(name, left)
            yield
        for node in {**self._node_checks, **self._unsteady_nodes}:
            if node.is_shown:
                found.append((yield from self._node(node)))
            yield
        # Who has lost instances does not care that another one warns.
        worse = {
            (one.subject, one.name) for one in found if one.severity is not Severity.MAINTENANCE
        }
        warnings = yield from self._warnings()
        return found + [one for one in warnings if (one.subject, one.name) not in worse]

    def failures(self, names: Iterable[str]) -> list[Cause]:
        """Why these nodes are out, where that is known; after `find`."""
        nodes = [node for name in names if (node := self._view.node(name)) is not None]
        return [
            self._cause(check, None)
            for node in nodes
            for check in (*self._node_checks.get(node, ()), *self._unsteady_nodes.get(node, ()))
        ]

    def _service(self, key: str, rows: list[ServiceRow]) -> Generator[None, None, list[Problem]]:
        total = len(list(filter(self._sight.instances, self._view.service_rows(key))))
        out = [row for row in rows if row in self._own_checks or row.node in self._node_checks]
        unsteady = [row for row in rows if row not in self._own_checks and row not in out]
        of_itself = any(row in self._own_checks or row in self._unsteady_rows for row in rows)
        if len(rows) < total and not of_itself:
            return []  # the nodes' problems say so
        checks = [(check, row) for row in rows for check in self._checks_against(row)]
        is_wanted = all(is_maintenance(check.record.id) for check, _ in checks)
        is_out = len(out) == total
        if is_wanted:
            severity = Severity.MAINTENANCE
        elif out:
            severity = Severity.OUTAGE if is_out else Severity.DEGRADED
        else:
            severity = Severity.FLAPPING
        reasons = yield from self._reasons(checks)
        problem = Problem(
            severity,
            Subject.SERVICE,
            rows[0].record.name,
            _lacking(len(out), len(unsteady), total),
            # An outage began when the last instance went, anything else with the first one.
            since_utc=reasons.last_utc if is_out else reasons.began_utc,
            causes=reasons.causes,
            more_causes=reasons.more,
            about=_about(rows),
            blames=self._blamed(reasons.causes, rows),
            changes=self._changes(checks),
        )
        return [problem]

    def _checks_against(self, row: ServiceRow) -> Sequence[CheckRow]:
        """Those that keep an instance out, or do at times."""
        return (
            self._own_checks.get(row)
            or self._node_checks.get(row.node)
            or self._unsteady_rows.get(row)
            or self._unsteady_nodes[row.node]
        )

    def _blamed(self, causes: Sequence[Cause], rows: Sequence[ServiceRow]) -> tuple[Ref, ...]:
        """What may have brought it about: the node of all of them, or services that most name."""
        nodes = {row.node for row in rows}
        if len(nodes) == 1 and not any(
            row in self._own_checks or row in self._unsteady_rows for row in rows
        ):
            return (Ref(Subject.NODE, next(iter(nodes)).key),)
        most = causes[0].count
        names = dict.fromkeys(name for one in causes if one.count == most for name in one.names)
        own = rows[0].record.name.lower()
        return tuple(Ref(Subject.SERVICE, name.lower()) for name in names if name.lower() != own)

    def _node(self, node: NodeRow) -> Generator[None, None, Problem]:
        steady = self._node_checks.get(node, [])
        checks = steady or self._unsteady_nodes[node]
        is_wanted = all(is_maintenance(check.record.id) for check in checks)
        text, advice = "is in maintenance" if is_wanted else "is not healthy", ""
        severity = Severity.MAINTENANCE if is_wanted else Severity.DEGRADED
        if any(is_member(check) for check in checks):
            text = SILENT
            advice = self._verdict(node.name, self._sight).advice
        if not steady:
            severity, text = Severity.FLAPPING, "comes and goes"
        rows = filter(self._sight.instances, node.services.values())
        against = [(check, None) for check in checks]
        reasons = yield from self._reasons(against)
        return Problem(
            severity,
            Subject.NODE,
            node.name,
            text,
            since_utc=reasons.began_utc,
            causes=reasons.causes,
            more_causes=reasons.more,
            services=tuple(sorted({row.record.name for row in rows})),
            advice=advice,
            changes=self._changes(against),
        )

    def _warnings(self) -> Generator[None, None, list[Problem]]:
        by_subject: dict[tuple[Subject, str], list[tuple[CheckRow, ServiceRow | None]]] = {}
        for check in self._warning:
            if not check.node.is_shown:
                continue
            row = check.node.services.get(check.record.service_id)
            subject = (Subject.SERVICE, row.record.name) if row else (Subject.NODE, check.node.name)
            by_subject.setdefault(subject, []).append((check, row))
        found = []
        for subject, checks in by_subject.items():
            found.append((yield from self._warns(*subject, checks)))
            yield
        return found

    def _warns(
        self, subject: Subject, name: str, checks: Against
    ) -> Generator[None, None, Problem]:
        rows = {row: None for _, row in checks if row is not None}
        is_steady = any(check not in self._flaps for check, _ in checks)
        total = len(list(filter(self._sight.instances, self._view.service_rows(name))))
        whose = f"{len(rows)} of {total} instances " if rows and total > 1 else ""
        text = (
            f"{whose}{'warn' if len(rows) > 1 else 'warns'}{'' if is_steady else ' now and then'}"
        )
        reasons = yield from self._reasons(checks)
        return Problem(
            Severity.WARNING if is_steady else Severity.FLAPPING,
            subject,
            name,
            text,
            since_utc=reasons.began_utc,
            causes=reasons.causes,
            more_causes=reasons.more,
            about=_about(list(rows)),
            changes=self._changes(checks),
        )

    def _changes(self, checks: Against) -> int:
        """How often the least steady of them has changed; 0: all are steady."""
        return max((self._flaps[one].changes for one, _ in checks if one in self._flaps), default=0)

    def _reasons(self, checks: Against) -> Generator[None, None, Reasons]:
        """Count equal causes; of thousands of instances in short steps."""
        groups: dict[tuple[str, str], list[tuple[Cause, NodeRow]]] = {}
        known: list[float] = []
        for number, (check, row) in enumerate(checks, 1):
            if number % STEP == 0:
                yield
            one = self._cause(check, row)
            # Which nodes are dead is told by name.
            node = one.node if one.text.startswith(SILENT) else ""
            groups.setdefault((node, alike(one.text)), []).append((one, check.node))
            if one.since_utc is not None:
                known.append(one.since_utc)
        first = [
            (min(group, key=lambda one: one[0].since_utc or 0.0), len(group))
            for group in groups.values()
        ]
        first.sort(key=lambda one: (-one[1], -(one[0][0].since_utc or 0.0)))
        causes = tuple(
            replace(cause, count=count, names=self._names_in(cause, node))
            for (cause, node), count in first[:CAUSES_MAX]
        )
        return Reasons(
            causes,
            len(checks) - sum(cause.count for cause in causes),
            min(known) if len(known) == len(checks) > 0 else None,
            max(known, default=None),
        )

    def _names_in(self, cause: Cause, node: NodeRow) -> tuple[str, ...]:
        """The services that a cause speaks of."""
        if cause.text.startswith(SILENT):
            return ()
        return tuple(filter(self._sight.service, services_named(cause.text, self._view, node)))

    def _cause(self, check: CheckRow, row: ServiceRow | None) -> Cause:
        record, node = check.record, check.node
        flaps = self._flaps.get(check)
        if is_member(check) and flaps is not None:
            text = "fails and returns again and again" if row is None else "comes and goes"
        elif is_member(check):
            verdict = self._verdict(node.name, self._sight).text
            text = verdict if row is None else f"{SILENT}: {verdict}"
        elif is_maintenance(record.id):
            text = record.notes or "no reason given"
            if row is not None:
                text = f"in maintenance: {text}"
        else:
            # What comes and goes says the same when it is well for a moment.
            text = gist(record.output if flaps is None else flaps.text) or NO_REASON
        latest = next(self._log.of(node.owner, record.id), None)
        return Cause(
            text,
            node=node.name,
            service="" if row is None else row.record.name,
            service_id="" if row is None else row.record.id,
            check=record.name,
            since_utc=known_since(record, latest) if flaps is None else flaps.since_utc,
        )


def _sort_in(
    check: CheckRow,
    of_nodes: dict[NodeRow, list[CheckRow]],
    of_rows: dict[ServiceRow, list[CheckRow]],
) -> None:
    """Add a check to those of its node, or to those of its instance."""
    row = check.node.services.get(check.record.service_id)
    if row is not None:
        of_rows.setdefault(row, []).append(check)
    elif not check.record.service_id:
        of_nodes.setdefault(check.node, []).append(check)


def _lacking(out: int, unsteady: int, total: int) -> str:
    """How many instances are out, and how many are at times."""
    if out == total or unsteady == total:
        state = ("is out", "are out") if out else ("comes and goes", "come and go")
        if total == 1:
            return f"its only instance {state[0]}"
        return f"{'both' if total == 2 else f'all {total}'} instances {state[1]}"
    comes = "comes and goes" if unsteady == 1 else "come and go"
    if not out:
        return f"{unsteady} of {total} instances {comes}"
    more = f", {unsteady} more {comes}" if unsteady else ""
    return f"{out} of {total} instances {'is' if out == 1 else 'are'} out{more}"


def _about(rows: Sequence[ServiceRow]) -> Mapping[str, str]:
    """What the metadata of these instances say for whoever mends the service."""
    said: dict[str, str] = {}
    for key, value in chain.from_iterable(row.record.meta.items() for row in rows):
        if key.lower() in ABOUT and value:
            said.setdefault(key.lower(), value)
    return {name: said[name] for name in ABOUT if name in said}


def known_since(check: CheckRecord, latest: Change | None) -> float | None:
    """When a check came to be in its state, by the latest change of it; None: nobody knows."""
    if latest is None or latest.new != check.status or latest.was_there:
        return None
    return latest.at_utc


def is_member(check: CheckRow) -> bool:
    """Whether it says that an agent is alive, by gossip."""
    return check.node.is_own and check.record.id == SERF_CHECK_ID
