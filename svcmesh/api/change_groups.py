"""Renders groups of catalog changes, for the history and the lists of latest changes."""

from collections.abc import Iterable, Sequence
from typing import Final

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.api.common.edits import edits_json
from svcmesh.diagnostics.history.grouping import ChangeGroup
from svcmesh.lib.golang.formats import format_rfc3339
from svcmesh.lib.phrases import join_truncated

IDS_MAX: Final = 3
NAMES_MAX: Final = 20
"""The maximum number of node or service names per change entry. The counts include all."""


def hide_writers(groups: Iterable[ChangeGroup], acl_filter: ResultFilter) -> None:
    """Remove the names of the writing agents that the token cannot read."""
    for group in groups:
        if group.writer and not acl_filter.node(group.writer):
            group.writer = ""


def group_json(group: ChangeGroup) -> dict[str, object]:
    instances = sorted(group.instances)
    # The nodes are listed in the order of their instances.
    nodes = dict.fromkeys(node for _, node in instances) | group.nodes
    return {
        "At": format_rfc3339(group.at_utc),
        "Began": format_rfc3339(group.began_utc),
        "About": group.subject,
        "What": group.kind,
        "Nodes": [*nodes][:NAMES_MAX],
        "NodeCount": len(group.nodes),
        "Services": [*group.services][:NAMES_MAX],
        "ServiceCount": len(group.services),
        "ServiceID": group.service_id,
        "Instances": _instances_text(group),
        "Check": group.check,
        "From": group.old,
        "To": group.new,
        "Text": group.text or join_truncated([*group.kubernetes_ids], IDS_MAX),
        "Outputs": _outputs_json(group, instances[:NAMES_MAX]),
        "InstanceCount": len(instances),
        "CheckCount": len(group.checks),
        "Count": group.count,
        "OutSeconds": None if group.out_s is None else round(group.out_s, 1),
        "UpperLimit": group.is_upper_limit,
        "Maintenance": group.is_maintenance,
        "WhileAway": group.was_created,
        "Edits": edits_json(group.edits),
        "Writer": group.writer,
        **({"Partial": True} if group.is_partial else {}),
    }


def _outputs_json(group: ChangeGroup, listed: Sequence[tuple[str, str]]) -> list[dict[str, str]]:
    """Return the output of each `listed` instance, or nothing if all have the group's text."""
    if all(text == group.text for text in group.instances.values()):
        return []
    return [
        {"ServiceID": service_id, "Node": node, "Text": group.instances[service_id, node]}
        for service_id, node in listed
    ]


def _instances_text(group: ChangeGroup) -> str:
    """List the instance IDs of an entry about one service, unless other fields already say them."""
    ids = {service_id for service_id, _ in group.instances}
    is_implied = ids == group.services.keys() or (group.kubernetes_ids and not group.text)
    if len(group.services) != 1 or is_implied:
        return ""
    return join_truncated(sorted(ids), IDS_MAX)
