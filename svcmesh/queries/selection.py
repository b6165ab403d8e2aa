"""Filters and sorts the service instances of a prepared query, following Consul's rules."""

from collections.abc import Sequence
from itertools import chain
from operator import attrgetter
from typing import Final

from msgspec import Struct

from svcmesh.catalog.records import HealthStatus, QueryRecord
from svcmesh.catalog.view.rows import SERF_CHECK_ID, CheckRow, ServiceRow

NEAR_AGENT: Final = "_agent"
NEAR_IP: Final = "_ip"

NEAR_NODE_SEARCH_DEPTH: Final = 10
"""The `Near` node is moved to the front only if it is within this many leading results."""

_node_name: Final = attrgetter("node.name")


class Selection(Struct, frozen=True):
    """A prepared query's criteria for instances. Equal selections match the same instances."""

    service: str
    """The service name, in lowercase."""
    only_passing: bool = False
    ignored_checks: frozenset[str] = frozenset()
    """IDs of checks whose status is ignored."""
    tags: tuple[str, ...] = ()
    """Required tags, in lowercase. A `!` prefix marks a tag that must be absent."""
    node_meta: tuple[tuple[str, str], ...] = ()
    service_meta: tuple[tuple[str, str], ...] = ()

    @classmethod
    def of(cls, query: QueryRecord) -> Selection:
        """Return the criteria of `query`. A template must already be rendered."""
        return cls(
            service=query.service.lower(),
            only_passing=query.only_passing,
            ignored_checks=frozenset(query.ignored_checks or ()),
            tags=tuple(tag.lower() for tag in query.tags or ()),
            node_meta=query.node_meta or (),
            service_meta=query.service_meta or (),
        )

    def matches(self, row: ServiceRow) -> bool:
        """Return whether an instance meets the health, tag and metadata criteria.

        The service name is not compared.
        """
        return not self.excluding_checks(row) and self._has_tags(row) and self._has_metadata(row)

    def matches_ignoring_health(self, row: ServiceRow) -> bool:
        """Return whether an instance has the right service name, tags and metadata."""
        is_of_service = row.record.name.lower() == self.service
        return is_of_service and self._has_tags(row) and self._has_metadata(row)

    def mismatch(self, row: ServiceRow) -> str:
        """Describe a tag or metadata criterion that an instance does not meet, or return ""."""
        tags = {tag.lower() for tag in row.record.tags}
        for tag in self.tags:
            if not _meets(tag, tags):
                return f"it has the tag {tag[1:]}" if tag[:1] == "!" else f"it has no tag {tag}"
        return "" if self._has_metadata(row) else "its service or node metadata does not match"

    def excluding_checks(self, row: ServiceRow) -> list[CheckRow]:
        """Return the checks of an instance and its node that make it unhealthy for this query."""
        return [
            check
            for check in chain(row.node.node_checks, row.checks)
            if check.record.status != HealthStatus.PASSING
            and check.record.id not in self.ignored_checks
            and (self.only_passing or check.record.status == HealthStatus.CRITICAL)
        ]

    def _has_tags(self, row: ServiceRow) -> bool:
        if not self.tags:
            return True
        tags = {tag.lower() for tag in row.record.tags}
        return all(_meets(tag, tags) for tag in self.tags)

    def _has_metadata(self, row: ServiceRow) -> bool:
        node_meta, service_meta = row.node.body.meta, row.record.meta
        return all(node_meta.get(key) == value for key, value in self.node_meta) and all(
            service_meta.get(key) == value for key, value in self.service_meta
        )


def omits_suspects(query: QueryRecord) -> bool:
    """Return False if a query returns instances on failed nodes, and so on suspected ones too."""
    return SERF_CHECK_ID not in (query.ignored_checks or ())


def _meets(criterion: str, tags: set[str]) -> bool:
    return criterion[1:] not in tags if criterion.startswith("!") else criterion in tags


def nearest_first[T](rows: Sequence[T], distances: Sequence[float], near: str) -> list[T]:
    """Return `rows` stably sorted by `distances`, their nodes' distances from node `near`.

    An instance on `near` itself is swapped to the front if it is among the first
    `NEAR_NODE_SEARCH_DEPTH`.
    """
    # Sorting by floats is several times faster than sorting tuples.
    found = [rows[place] for place in sorted(range(len(rows)), key=distances.__getitem__)]
    for place, row in enumerate(found[:NEAR_NODE_SEARCH_DEPTH]):
        if _node_name(row).lower() == near.lower():
            found[0], found[place] = found[place], found[0]
            break
    return found
