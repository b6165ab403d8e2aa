"""Finds the checks that decide the tags of an instance in the catalog."""

from collections.abc import Iterable

from svcmesh.catalog.tag_checks import TagResult, parse_tag_result
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.sidecars import served_instances


def tag_results(row: ServiceRow, tags: Iterable[str]) -> list[TagResult]:
    """Return the results of an instance's checks for `tags`. A sidecar has its instance's too."""
    wanted = {tag.lower() for tag in tags}
    checks = (check.record for one in (row, *served_instances(row)) for check in one.checks)
    results = (parse_tag_result(check.status, check.output) for check in checks)
    return [result for result in results if result and result.tag.lower() in wanted]
