"""Recognizes the checks that are critical only because they have no result yet. No I/O."""

from typing import Final

from svcmesh.catalog.records import CheckRecord, HealthStatus, is_maintenance
from svcmesh.catalog.view.rows import NodeRow

_ALWAYS_EXPLAINED: Final = frozenset({"alias", "grpc", "h2ping", "http", "tcp", "udp"})
"""The check types whose failures always have an output, unlike a script's or a TTL check's."""


def has_not_run(check: CheckRecord) -> bool:
    """Return whether a check that has just appeared is without a result, or mirrors such a one."""
    is_mirror = check.type == "alias" and check.output.endswith('" failing: ')
    return is_mirror or not (check.output or is_maintenance(check.id))


def was_reset(check: CheckRecord, node: NodeRow | None) -> bool:
    """Return whether a check that was passing has lost its result, as when its agent restarts."""
    if node is None or not (node.is_own and has_not_run(check)):
        return False
    # An alias with an output may mirror a failure that gave no reason.
    sources = [one.record for one in node.checks.values()] if check.output else [check]
    return any(
        one.status == HealthStatus.CRITICAL and one.type in _ALWAYS_EXPLAINED and not one.output
        for one in sources
    )
