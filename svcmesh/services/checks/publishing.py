"""Converts the state of a health check into a catalog record or a log line."""

import logging
from typing import Final

from svcmesh.catalog.records import CheckRecord, HealthStatus
from svcmesh.catalog.tag_checks import TagResult
from svcmesh.lib.golang.strings import valid_utf8
from svcmesh.lib.redaction import redact_text
from svcmesh.services.checks.maintenance import retained_for
from svcmesh.services.checks.table import CheckState
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.definitions.services import ServiceDefinition

logger = logging.getLogger("agent.checks")

PUBLISHED_OUTPUT_CHARS_MAX: Final = 8192
"""Hard limit on published check output, regardless of settings, since every agent stores it."""

LOGGED_OUTPUT_CHARS_MAX: Final = 200
"""Limit on the first line of output that is logged."""


def check_record(
    check: CheckDefinition, service: ServiceDefinition | None, status: HealthStatus, output: str
) -> CheckRecord:
    """Build a check's catalog record, including the name and tags of its service."""
    if check.tag:
        output = TagResult(check.tag, status is HealthStatus.PASSING, output).published_output
        status = HealthStatus.PASSING
    return CheckRecord(
        id=check.id,
        name=check.name,
        status=status,
        # Other agents reject a record with invalid UTF-8, and would keep the previous version.
        output=valid_utf8(redact_text(output)[:PUBLISHED_OUTPUT_CHARS_MAX]),
        notes=check.notes,
        service_id=check.service_id,
        service_name=retained_for(check) if service is None else service.name,
        service_tags=() if service is None else service.record.tags,
        type=check.type,
        interval=check.interval,
        timeout=check.timeout,
        deregister_after_s=int(check.deregister_after_s),
    )


def log_status(state: CheckState, *, is_expected: bool) -> None:
    """Log a check's status. A failure is a warning unless it `is_expected` or decides a tag."""
    reason = _first_line(state.output)
    if tag := state.definition.tag:
        result = TagResult(tag, state.status is HealthStatus.PASSING, reason)
        logger.info("check %s: %s", state.definition.id, result.published_output)
        return
    level = logging.INFO if is_expected or state.status is HealthStatus.PASSING else logging.WARNING
    logger.log(level, "check %s is now %s: %s", state.definition.id, state.status.value, reason)


def log_tolerated_failure(check_id: str, output: str) -> None:
    logger.warning(
        "check %s failed, but has not reached its failure threshold: %s",
        check_id,
        _first_line(output),
    )


def _first_line(output: str) -> str:
    return redact_text(output).strip().partition("\n")[0][:LOGGED_OUTPUT_CHARS_MAX]
