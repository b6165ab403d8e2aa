"""Detects service and check definitions that were accepted, but cannot work as written.

The catalog has no check definitions, so only a check's own agent reports on it.
"""

from collections.abc import Generator, Iterable, Iterator

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.view.topics import service_topic
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.detectors.services import CAUSES_MAX
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject
from svcmesh.routing.reasons import name_reason
from svcmesh.services.active import ActiveServices
from svcmesh.services.definitions.services import address_warnings


class DefinitionScanner:
    """Finds the warnings about all services in the catalog, and about the checks on `node`."""

    def __init__(self, view: CatalogView, local: ActiveServices, node: str) -> None:
        self._view, self._local, self._node = view, local, node
        self._scanned_index = -1
        self._by_service: dict[str, list[Cause]] = {}

    def scan(self) -> Generator[None, None, list[Cause]]:
        """Return the warnings. A service that has not changed is not examined again."""
        index, found = self._view.index, dict[str, list[Cause]]()
        for name in dict.fromkeys(map(str.lower, self._view.service_tags())):
            causes = self._by_service.get(name)
            if self._view.topic_index([service_topic(name)]) > self._scanned_index:
                causes = yield from self._of_service(name)
            if causes:
                found[name] = causes
            yield
        self._scanned_index, self._by_service = index, found
        return [one for causes in found.values() for one in causes] + (yield from self._of_checks())

    def _of_service(self, name: str) -> Generator[None, None, list[Cause]]:
        found: list[Cause] = []
        reason = name_reason(name)
        for row in [*self._view.service_rows(name)]:
            record = row.record
            texts = [f"{record.id} is not in DNS: {reason}"] if reason else []
            texts += address_warnings(record)
            found += (Cause(text, row.node.name, record.name, record.id) for text in texts)
            yield
        return found

    def _of_checks(self) -> Generator[None, None, list[Cause]]:
        found: list[Cause] = []
        table = self._local.table
        for check in (table[one].definition for one in [*table] if one in table):
            service = self._local.services.get(check.service_id)
            name = "" if service is None else service.name
            found += (Cause(text, self._node, name, check.service_id) for text in check.warnings())
            yield
        return found


def definition_problems(
    warnings: Iterable[Cause], result_filter: ResultFilter
) -> Iterator[Problem]:
    """Yield a problem for each service or node with a warning that the caller can read."""
    by_source: dict[ProblemSource, list[Cause]] = {}
    for cause in warnings:
        if result_filter.service(cause.service) and result_filter.node(cause.node):
            subject = Subject.SERVICE if cause.service else Subject.NODE
            source = ProblemSource(subject, cause.service or cause.node)
            by_source.setdefault(source, []).append(cause)
    for source, causes in by_source.items():
        yield source.warning(
            "has a definition that cannot work as written",
            "Correct the definition, and register it again.",
            causes=tuple(causes[:CAUSES_MAX]),
            more_causes=len(causes[CAUSES_MAX:]),
            is_predicate=True,
        )
