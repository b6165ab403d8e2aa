"""Service instance lists, shared by the catalog and health endpoints."""

from collections.abc import Callable

from msgspec import Struct

from svcmesh.api.common.authorization import result_filter_of
from svcmesh.api.common.blocking import Read
from svcmesh.api.common.parameters import all_of, near, node_meta, row_filter
from svcmesh.api.common.rows import has_shown_node
from svcmesh.api.components import Call
from svcmesh.catalog.view.health import has_tags
from svcmesh.catalog.view.topics import Topic
from svcmesh.lib.filters.schema import Schema
from svcmesh.net.http.lists import Render, Rows, RowTest


class InstanceQuery(Struct, frozen=True):
    """The selection and format of a list of instances. It applies to any service and any token."""

    topics: Callable[[str], tuple[Topic, ...]]
    """Returns the topics on which the list of the named service depends."""
    render: Render
    matches: RowTest | None
    """Selects instances by the query parameters. None selects all."""

    def test_for(self, call: Call) -> RowTest | None:
        """Return a test for the matching instances that the request's token may read."""
        is_readable = result_filter_of(call).instances
        return self.matches if is_readable is None else all_of(is_readable, self.matches)

    def read(self, call: Call, name: str) -> Read:
        """Return a read of the instances of the service `name`, sorted by `?near`."""
        view = call.components.view
        keep, distance = all_of(has_shown_node, self.test_for(call)), near(call)
        return Read(
            self.topics(name),
            lambda: Rows(
                view.service(name), self.render, is_cacheable=True, keep=keep, distance=distance
            ),
        )


def instance_filter(call: Call, schema: Schema) -> RowTest | None:
    """Return a test for `?tag`, `?node-meta` and `?filter`, or None if all are absent."""
    if not call.params:
        return None
    return all_of(_with_tags(call), _on_nodes(call), row_filter(call, schema))


def _with_tags(call: Call) -> RowTest | None:
    tags = tuple(tag.lower() for tag in call.params.get("tag", ()))
    return (lambda row: has_tags(row, tags)) if tags else None


def _on_nodes(call: Call) -> RowTest | None:
    on_node = node_meta(call)
    return None if on_node is None else lambda row: on_node(row.node)
