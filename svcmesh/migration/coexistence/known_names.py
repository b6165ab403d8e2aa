"""Lists the names that an agent's own endpoints may have to filter by a Consul token."""

from collections.abc import Iterator

from svcmesh.acl.authorizer import Resource
from svcmesh.catalog.history.change_log import ChangeKind, ChangeLog
from svcmesh.catalog.view.view import CatalogView


def known_names(view: CatalogView, changes: ChangeLog, resource: Resource) -> Iterator[str]:
    """Yield the names of a resource type in the catalog and its history, with repetitions."""
    match resource:
        case Resource.NODE:
            yield from (node.name for node in view.nodes())
            for change in changes.latest():
                yield from (change.node, change.writer)
        case Resource.SERVICE | Resource.INTENTION:
            for name in _services(view, changes):
                # Routing policies and lookup statistics use the lowercase name.
                yield from (name, name.lower())
        case Resource.QUERY:
            yield from (row.record.name for row in view.queries)
            yield from (one.text for one in changes.latest() if one.what is ChangeKind.QUERY)
        case _:
            pass


def _services(view: CatalogView, changes: ChangeLog) -> Iterator[str]:
    yield from view.service_tags()
    yield from (row.record.service for row in view.routing)
    yield from (row.record.service for row in view.queries)
    yield from (change.service for change in changes.latest())
