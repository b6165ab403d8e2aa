"""Adds the causes, start and headline to the outage of a name such as `primary.db`. No I/O.

The causes and the start are those of the instances that the name selects or last selected. If the
agent knows none, as for another datacenter, the outage starts with the first failed lookup.
"""

from collections.abc import Generator, Sequence
from typing import Final

from msgspec.structs import replace

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.diagnostics.detectors.services import CAUSES_MAX, SILENT, CatalogProblems
from svcmesh.diagnostics.lost_instances import Departed
from svcmesh.diagnostics.outages import Unanswered
from svcmesh.diagnostics.problems import Cause, Problem
from svcmesh.services.checks.output_summary import summarize_output

_NO_MATCH: Final = "no known instance matches it"


def with_name_causes(
    outage: Problem, name: Unanswered, catalog: CatalogProblems, result_filter: ResultFilter
) -> Generator[None, None, Problem]:
    """Explain `outage` by the instances that `name` has lost, as far as the caller can read them.

    The causes that `outage` already has, such as a routing policy's targets, are listed last.
    """
    found = replace(outage, causes=(), since_utc=name.since_utc)
    found = yield from catalog.with_causes(found, name.lost.failing)
    departed = [one for one in name.lost.departed if result_filter.change(one.change)]
    if departed:
        found, reason = _with_departed(found, departed)
    elif found.causes:
        reason = _describe_failure(max(found.causes, key=lambda cause: cause.since_utc or 0.0))
    elif outage.causes:
        return replace(found, causes=outage.causes)
    else:
        reason = _reason_without_instances(name)
        found = replace(found, causes=(Cause(reason),), blames=name.blames)
    label = _label(name, result_filter)
    return replace(
        found,
        causes=(*found.causes, *outage.causes),
        lookup_name=label,
        summary=f"{label} is down: {reason}",
    )


def deregistration_cause(change: Change) -> Cause:
    text = f"{change.service_id} was deregistered {change.text or 'on request'}"
    return Cause(text, change.node, since_utc=change.at_utc)


def _with_departed(outage: Problem, departed: Sequence[Departed]) -> tuple[Problem, str]:
    """Add the instances that left the name last. Also return the headline's reason."""
    last = departed[0].change
    described = [_describe_departure(one) for one in departed[:CAUSES_MAX]]
    own = [
        one for one in outage.causes if (one.node, one.service_id) == (last.node, last.service_id)
    ]
    found = replace(
        outage,
        since_utc=last.at_utc,
        causes=(*(cause for cause, _ in described), *outage.causes),
        more_causes=outage.more_causes + len(departed) - len(described),
        # The name had survived the earlier failures of other instances.
        blames=outage.blames if own else (),
    )
    return found, _describe_failure(own[0]) if own else described[0][1]


def _describe_departure(departed: Departed) -> tuple[Cause, str]:
    """Return why an instance left a name, in full and for the headline."""
    change = departed.change
    instance = f"{change.service_id} on {change.node}"
    if change.what is ChangeKind.DEREGISTERED:
        return deregistration_cause(change), f"{instance} was deregistered"
    tag = next((tag for tag in change.lost_tags if tag.lower() in departed.selection.tags), None)
    event = "no longer matches" if tag is None else f"lost the tag {tag}"
    if (result := departed.failed_tag_check) is not None:
        detail = summarize_output(result.output) or "its tag check does not pass"
    else:
        detail = departed.selection.mismatch(departed.row) if departed.row and not tag else ""
    text = ": ".join(filter(None, (f"{change.service_id} {event}", detail)))
    return Cause(text, change.node, since_utc=change.at_utc), f"{change.node} {event}"


def _describe_failure(cause: Cause) -> str:
    if cause.count > 1:
        return f"{cause.count} {'instances' if cause.is_node_failure else 'health checks'} failed"
    return f"{cause.node} failed" + ("" if cause.is_node_failure else " a health check")


def _reason_without_instances(name: Unanswered) -> str:
    if name.is_datacenter_unknown:
        return f"the datacenter {name.datacenter} is unknown"
    if name.datacenter:
        return f"{name.datacenter} {SILENT if name.blames else 'has no healthy instance'}"
    if name.lost.failing or name.lost.departed:
        return "your ACL token cannot read its last instances"
    return _NO_MATCH


def _label(name: Unanswered, result_filter: ResultFilter) -> str:
    if name.query is None:
        return name.name
    text, row = name.query
    may_read = result_filter.queries
    return text if may_read is None or may_read(row) else f"{name.service} (prepared query)"
