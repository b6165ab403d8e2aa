"""Finds the names that exist because longer names end in them: empty non-terminals.

NXDOMAIN means that no name below exists either (RFC 8020), so these get an empty response instead.
Services and tags are in lowercase, and only names that `visible` allows count.
"""

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.view.view import CatalogView


def has_tag_below(view: CatalogView, service: str, tag: str, visible: ResultFilter) -> bool:
    """Return True if a tag of the service ends in `.tag`, as `v1.2` does for `2`."""
    suffix = f".{tag}"
    if not any(name.endswith(suffix) for name in view.folded_tags(service)):
        return False
    return visible.instances is None or any(
        one.lower().endswith(suffix)
        for row in filter(visible.instances, view.service_rows(service))
        for one in row.record.tags
    )


def has_policy_below(
    view: CatalogView, service: str, tag: str | None, visible: ResultFilter
) -> bool:
    """Return True if a routing policy's name ends in `.[tag.]service`."""
    tags = (one for one in view.routing.tags(service) if tag is None or one.endswith(f".{tag}"))
    return any(map(visible.policy, filter(None, (view.routing.find(service, one) for one in tags))))
