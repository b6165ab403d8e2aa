"""Decides why a name has no answer: because of a failure, or on request. No I/O.

`doctor`, `why`, the web UI and the metrics all report the result of `classify`.

To tell an outage from a withdrawal, an agent must know why the last instances were removed. If it
missed the removal, it uses the report of an agent that saw it: a server, or the agent that a client
asks. If none saw it, the tombstone in the catalog has the reason for ten minutes.
"""

from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Final

from msgspec.structs import replace

from dnsserver.directory.pool import ServicePool
from dnsserver.names import CONNECT
from svcmesh.catalog.history.change_entries import Delay, subject_at
from svcmesh.catalog.history.change_log import ChangeKind, ChangeLog
from svcmesh.catalog.history.departures import TOGETHER_S, Departure, latest
from svcmesh.catalog.records import QueryRecord, RoutingRecord
from svcmesh.catalog.view.maintenance import is_in_maintenance, maintenance_checks
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.routing.evaluation import Found, Step, stages_of
from svcmesh.routing.router import Routed, Rows
from svcmesh.routing.selectors import Selector

AGREEMENT_S: Final = 5.0
"""Two agents that date a departure this close together have seen the same one."""
ROUNDING_S: Final = 2.0
"""Tolerance for reported times: they are whole seconds, and can have a second of clock skew."""
FIRST_START_S: Final = 600.0
"""How long a new service may take to pass its checks, unless clients ask for it."""


class Absence(StrEnum):
    """The reason that a name has no answer. The values are sent to other datacenters."""

    OUTAGE = "outage"
    """At least one of the instances that last answered has failed."""
    WITHDRAWN = "withdrawn"
    """The last instances are in maintenance, or were removed from the name on request."""
    NOTHING = "nothing"
    """No instance is known to have had the name."""


def classify(
    instances: Iterable[ServiceRow], departure: Departure | None, log: ChangeLog
) -> Absence:
    """Return why a name has no answer.

    `instances` are the name's registered instances, of which none is healthy. `departure` is the
    latest removal of an instance from the name, if one is known.
    """
    withdrawn_utc: float | None = None
    for row in instances:
        if not (checks := maintenance_checks(row.node, row.record.id)):
            return Absence.OUTAGE
        began_utc = log.maintenance_since(row.node.owner, checks)
        if not log.has_answered(row.node.owner, row.record.id, maintenance_utc=began_utc):
            began_utc = 0.0  # The instance has not repaired an earlier failure.
        elif departure and _is_order_unknown(log, row.record.name, began_utc, departure):
            began_utc = 0.0  # Agents report a failure only if it followed the maintenance.
        withdrawn_utc = max(began_utc, withdrawn_utc or 0.0)
    if departure is None:
        return Absence.NOTHING if withdrawn_utc is None else Absence.WITHDRAWN
    is_failure_latest = withdrawn_utc is None or departure.at_utc > withdrawn_utc
    return Absence.OUTAGE if departure.has_failed and is_failure_latest else Absence.WITHDRAWN


def _is_order_unknown(
    log: ChangeLog, service: str, maintenance_utc: float, reported: Departure
) -> bool:
    """Return whether this agent missed both a maintenance and the failure that a peer reported.

    It has then learned of them together, and cannot tell which came first.
    """
    own = log.departure(service, None)
    if own is None or not own.has_failed or own.delay is not Delay.OUT_OF_CONTACT:
        return False
    return reported.outranks(own) and abs(maintenance_utc - own.seen_utc) <= TOGETHER_S


def is_first_start(view: CatalogView, log: ChangeLog, service: str, *, now_utc: float) -> bool:
    """Return whether a service is known to be newer than `FIRST_START_S`, and never answered."""
    for row in view.service_rows(service.lower()):
        owner, check_ids = row.node.owner, (check.record.id for check in row.checks)
        if not (
            log.is_starting(owner, check_ids) and log.last(subject_at(owner, "s", row.record.id))
        ):
            return False
    return not log.has_gap(service) and all(
        not change.has_answered and abs(now_utc - change.first_utc) < FIRST_START_S
        for changes in log.of_service(service)
        for change in changes
    )


def reason_to_report(
    instances: Sequence[ServiceRow], departure: Departure | None, log: ChangeLog, *, now_utc: float
) -> Departure | None:
    """Return the evidence for `classify` on an agent that may not know `instances`.

    A server that has restarted does not list a failed host, nor its instances.
    """
    if not all(map(is_in_maintenance, instances)):
        return Departure(max(0.0, now_utc - AGREEMENT_S), has_failed=True)
    if instances and classify(instances, departure, log) is Absence.WITHDRAWN:
        # Agents disagree on when maintenance began, so any departure takes precedence.
        if departure and not departure.has_failed:
            return replace(departure, seen_utc=now_utc)
        return Departure(0.0, has_failed=False, seen_utc=now_utc)
    return departure


def are_targets_withdrawn(
    view: CatalogView, log: ChangeLog, routed: Routed, reported: Departure | None = None
) -> bool:
    """Return whether the `lacking_targets` of a policy were withdrawn, and none has failed.

    `reported` is the latest departure from the local targets that other agents have observed.
    """
    targets = lacking_targets(routed)
    local = [one.of.selector for one in targets if not one.of.target.datacenter]
    found = {
        classify(
            instances_of(view, local),
            best_known(departure_of(view, log, local, routed.policy.id), reported),
            log,
        ),
        *(_remote_absence(one) for one in targets if one.of.target.datacenter),
    }
    return found - {Absence.NOTHING} == {Absence.WITHDRAWN}


def lacking_targets(routed: Routed) -> list[Found[Rows]]:
    """Return the targets that a policy passed over, because they have too few healthy instances."""
    decision = routed.decision
    lacking: list[Found[Rows]] = []
    for stage, found in decision.reached:
        if decision.step in (Step.TARGETS, Step.FAILOVER) and stage is decision.stage:
            break
        lacking += found
    return lacking


def _remote_absence(target: Found[Rows]) -> str:
    """Return the result of `classify` for a target, as its own datacenter reported it."""
    if not isinstance(target.result, ServicePool):
        return Absence.OUTAGE
    return target.result.absence or Absence.NOTHING


def instances_of(view: CatalogView, selectors: Iterable[Selector]) -> list[ServiceRow]:
    """Return the instances that any of `selectors` would select if they were healthy."""
    return [
        row
        for selector in selectors
        for row in view.service_rows(selector.service)
        if selector.has_tags(row.record.tags)
    ]


def is_known(view: CatalogView, log: ChangeLog, service: str, tag: str | None = None) -> bool:
    """Return whether a name has an instance that is past its start, or had one that answered."""
    name = Selector(service.lower(), tag)
    are_starting = (
        log.is_starting(row.node.owner, (check.record.id for check in row.checks))
        for row in instances_of(view, [name])
    )
    history = log.of_service(name.service.removeprefix(CONNECT))
    has_answered = any(change.has_answered for changes in history for change in changes)
    has_lost_one = has_answered and log.departure(name.service, tag) is not None
    return has_lost_one or not all(are_starting)


def local_targets(policy: RoutingRecord, datacenter: str) -> list[Selector]:
    """Return the targets and failovers in `datacenter` to which a policy can send traffic."""
    targets = (one for stage in stages_of(policy, datacenter) for one in stage.targets)
    return [one.selector for one in targets if one.weight and not one.target.datacenter]


def departure_of(
    view: CatalogView, log: ChangeLog, selectors: Sequence[Selector], name: str
) -> Departure | None:
    """Return the latest departure that this agent has observed from the `selectors` of `name`.

    One from before a change of the name's policy is ignored, because other targets may have
    answered since. A failure still counts if instances remain, whose maintenance would hide it.
    """
    found = latest(log.departure(one.service, one.tag) for one in selectors)
    if found and found.seen_utc + TOGETHER_S < log.policy_written_utc(name):
        return found if found.has_failed and instances_of(view, selectors) else None
    return found


def departure_of_query(view: CatalogView, log: ChangeLog, query: QueryRecord) -> Departure | None:
    """Return the latest departure that can explain why a prepared query selects nothing.

    The history records only the tags of former instances, so it cannot tell whether they met other
    criteria, such as metadata. If the query has such criteria and its service still has instances,
    a departure from before the query was last written is ignored.
    """
    required = [tag for tag in query.tags or () if not tag.startswith("!")]
    tags: Sequence[str | None] = required or (None,)
    found = latest(log.departure(query.service, tag) for tag in tags)
    has_criteria = (
        len(query.tags or ()) > len(required[:1]) or query.service_meta or query.node_meta
    )
    is_doubtful = has_criteria and view.service_rows(query.service.lower())
    if found and is_doubtful and found.at_utc < log.query_written_utc(query.id):
        return None
    return found


def is_outdated(reported: Departure | None, log: ChangeLog, service: str) -> bool:
    """Return whether a service was registered after its `reported` withdrawal was observed.

    An agent whose disk was restored from a backup reports the deployments of that time.
    """
    if reported is None or reported.has_failed:
        return False
    return reported.seen_utc > 0 and any(
        change.what is ChangeKind.REGISTERED and change.at_utc > reported.seen_utc + ROUNDING_S
        for changes in log.of_service(service)
        for change in changes
    )


def best_known(own: Departure | None, reported: Departure | None) -> Departure | None:
    """Return the departure that was observed more directly.

    If neither was, return this agent's own, unless `reported` is clearly later.
    """
    if own and reported and own.outranks(reported):
        return own
    if own and reported and reported.outranks(own):
        return reported
    if own is None or (reported is not None and reported.at_utc > own.at_utc + AGREEMENT_S):
        return reported
    return own
