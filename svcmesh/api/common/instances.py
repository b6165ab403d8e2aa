"""Service instance lists, shared by the catalog and health endpoints."""

from svcmesh.api.common.authorization import result_filter_of
from svcmesh.api.common.blocking import Read
from svcmesh.api.common.parameters import all_of, near, node_meta, row_filter
from svcmesh.api.common.rows import has_shown_node
from svcmesh.api.components import Call
from svcmesh.catalog.view.health import has_tags
from svcmesh.catalog.view.topics import Topic
from svcmesh.lib.filters.schema import Schema
from svcmesh.net.http.lists import Render, Rows, RowTest


def instances(
    call: Call,
    name: str,
    topics: tuple[Topic, ...],
    render: Render,
    schema: Schema,
    *,
    also: RowTest | None = None,
) -> Read:
    """Return a read of the service's instances, filtered by ACLs, query parameters and `also`."""
    view = call.components.view
    keep, distance = all_of(has_shown_node, result_filter_of(call).instances, also), None
    if call.params:
        keep = all_of(keep, _with_tags(call), _on_nodes(call), row_filter(call, schema))
        distance = near(call)
    return Read(
        topics,
        lambda: Rows(
            view.service(name),
            render,
            is_cacheable=True,
            keep=keep,
            distance=distance,
        ),
    )


def _with_tags(call: Call) -> RowTest | None:
    tags = tuple(tag.lower() for tag in call.params.get("tag", ()))
    return (lambda row: has_tags(row, tags)) if tags else None


def _on_nodes(call: Call) -> RowTest | None:
    on_node = node_meta(call)
    return None if on_node is None else lambda row: on_node(row.node)
