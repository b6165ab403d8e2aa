"""Computes the tags of a local instance from the checks that have a `tag`. No I/O."""

from collections.abc import Sequence

from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus, ServiceRecord
from svcmesh.services.checks.table import CheckState


def with_checked_tags(record: ServiceRecord, checks: Sequence[CheckState]) -> ServiceRecord:
    """Return `record` with each tag whose `checks` all pass, and without their other tags.

    Tags are compared without regard to case, as in DNS. The order of `checks` has no effect.
    """
    if not checks:
        return record
    checked = {tag.lower(): tag for tag in sorted(one.definition.tag for one in checks)}
    off = {one.definition.tag.lower() for one in checks if one.status is not HealthStatus.PASSING}
    registered = [tag for tag in record.tags if tag.lower() not in checked]
    passing = [tag for tag in checked.values() if tag.lower() not in off]
    return replace(record, tags=(*registered, *passing))
