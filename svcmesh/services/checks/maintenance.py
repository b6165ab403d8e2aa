"""Maintenance mode: a critical check that an operator puts on the node or on a service.

Maintenance with an end time is *retained* when its instance is deregistered, so that the service
can be restarted during a repair. It applies again to a registration with the same ID and name.
"""

from datetime import UTC, datetime
from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.records import NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX
from svcmesh.services.definitions.checks import CheckDefinition, Maintenance

REASON_CHARS_MAX: Final = 8192
"""A longer reason is cut, so that the check fits in a catalog record."""

_NO_REASON: Final = (
    "Maintenance mode is enabled for this {}, but no reason was provided. This is a default "
    "message."
)


def maintenance_id(service_id: str) -> str:
    """Return the ID of a service's maintenance check, or of the node's if the ID is empty."""
    return SERVICE_MAINTENANCE_PREFIX + service_id if service_id else NODE_MAINTENANCE


def maintenance_check(service_id: str, reason: str, *, ends_utc: float = 0.0) -> CheckDefinition:
    """Return the check that puts a service, or the node for "", into maintenance mode.

    `ends_utc` is the Unix time at which maintenance expires. 0 means that it never does.
    """
    what = "service" if service_id else "node"
    notes = reason or _NO_REASON.format(what)
    if ends_utc:
        notes = f"{reason or 'Maintenance'} (until {_minute(ends_utc)} UTC)"
    return CheckDefinition(
        id=maintenance_id(service_id),
        name=f"{what.capitalize()} Maintenance Mode",
        source=Maintenance(ends_utc),
        notes=notes[:REASON_CHARS_MAX],
        service_id=service_id,
    )


def ends_utc_of(check: CheckDefinition) -> float:
    """Return when a maintenance check expires, or 0 if it never does or is another check."""
    return check.source.ends_utc if isinstance(check.source, Maintenance) else 0.0


def retained_for(check: CheckDefinition) -> str:
    """Return the name of the deregistered service whose maintenance `check` is, or ""."""
    source = check.source
    return source.service_name if isinstance(source, Maintenance) and source.is_retained else ""


def with_service_name(check: CheckDefinition, name: str, *, is_retained: bool) -> CheckDefinition:
    """Return a maintenance check with an end time that belongs to the service `name`."""
    return replace(check, source=Maintenance(ends_utc_of(check), name, is_retained))


def as_retained(check: CheckDefinition) -> CheckDefinition | None:
    """Return what remains of a check whose instance is gone, or None if it ends with it."""
    if isinstance(check.source, Maintenance) and check.source.service_name:
        return with_service_name(check, check.source.service_name, is_retained=True)
    return None


def _minute(at_utc: float) -> str:
    return datetime.fromtimestamp(at_utc, UTC).strftime("%Y-%m-%d %H:%M")
