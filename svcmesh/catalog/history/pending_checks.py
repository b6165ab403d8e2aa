"""Recognizes pending checks, which are critical only because they have no result yet. No I/O."""

from collections.abc import Callable
from typing import Final

from svcmesh.catalog.records import CheckRecord, HealthStatus, is_maintenance
from svcmesh.catalog.view.rows import NodeRow

_ALWAYS_EXPLAINED: Final = frozenset({"alias", "grpc", "h2ping", "http", "tcp", "udp"})
"""The check types whose failures always have an output, unlike a script's or a TTL check's."""


def has_not_run(check: CheckRecord) -> bool:
    """Return whether a check that has just appeared is without a result, or mirrors such a one."""
    is_mirror = check.type == "alias" and check.output.endswith('" failing: ')
    return is_mirror or not (check.output or is_maintenance(check.id))


def was_reset(check: CheckRecord, node: NodeRow | None, is_pending: Callable[[str], bool]) -> bool:
    """Return whether a check that was passing has lost its result, as when its agent restarts.

    `is_pending` says whether the node's check with an ID is already known to have no result.
    """
    is_critical = check.status == HealthStatus.CRITICAL
    if node is None or not (node.is_own and is_critical and has_not_run(check)):
        return False
    if not check.output:
        return _lacks_result(check)
    # An alias with an output may instead mirror a failure that gave no reason.
    return any(is_pending(id_) or _lacks_result(row.record) for id_, row in node.checks.items())


def _lacks_result(check: CheckRecord) -> bool:
    is_critical = check.status == HealthStatus.CRITICAL
    return is_critical and check.type in _ALWAYS_EXPLAINED and not check.output
