"""What the catalog and the log get of a check."""

import logging
from typing import Final

from svcmesh.catalog.records import CheckRecord, HealthStatus
from svcmesh.lib.golang.strings import valid_utf8
from svcmesh.lib.redaction import redact_text
from svcmesh.services.checks.table import CheckState
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.definitions.services import ServiceDefinition

logger = logging.getLogger("agent.checks")

PUBLISHED_OUTPUT_CHARS_MAX: Final = 8192
"""Of a check's output, whatever the limits on it: every agent holds what is published."""

LOGGED_OUTPUT_CHARS_MAX: Final = 200
"""Of the first line of a check's output, when its status has changed."""


def check_record(
    check: CheckDefinition, service: ServiceDefinition | None, status: HealthStatus, output: str
) -> CheckRecord:
    """A check in the catalog, with name and tags of its service."""
    return CheckRecord(
        id=check.id,
        name=check.name,
        status=status,
        # Other agents read no record with a text that is no UTF-8, and would keep the last one.
        output=valid_utf8(redact_text(output)[:PUBLISHED_OUTPUT_CHARS_MAX]),
        notes=check.notes,
        service_id=check.service_id,
        service_name="" if service is None else service.name,
        service_tags=() if service is None else service.record.tags,
        type=check.type,
        interval=check.interval,
        timeout=check.timeout,
    )


def log_turn(state: CheckState) -> None:
    """Log the new status of a check."""
    level = logging.INFO if state.status is HealthStatus.PASSING else logging.WARNING
    first_line = redact_text(state.output).strip().partition("\n")[0][:LOGGED_OUTPUT_CHARS_MAX]
    logger.log(level, "check %s is now %s: %s", state.definition.id, state.status.value, first_line)
