"""Actions in search queries: "maintenance app-a1" names an action and its target."""

from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.records import NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.search.catalog import Match
from svcmesh.lib.search_terms import SearchQuery

_MAINTENANCE: Final = "maintenance"
_SHORTEST_PREFIX: Final = "maint"


def strip_action(query: SearchQuery) -> SearchQuery | None:
    """Return the query without its action word, or None if it lacks an action or a target."""
    words = tuple(word for word in query.words if not _is_action(word.text))
    texts = tuple(text for text in query.texts if not _is_action(text))
    return SearchQuery(words, texts) if words and len(words) < len(query.words) else None


def _is_action(text: str) -> bool:
    return text.startswith(_SHORTEST_PREFIX) and _MAINTENANCE.startswith(text)


def maintenance_of(match: Match, view: CatalogView) -> Match | None:
    """Return an action that starts or ends maintenance of a matched node or instance, else None."""
    row = view.node(match.node)
    if row is None or match.kind not in ("node", "instance"):
        return None
    id_ = SERVICE_MAINTENANCE_PREFIX + match.id if match.kind == "instance" else NODE_MAINTENANCE
    verb = "End" if id_ in row.checks else "Start"
    where = f" on {match.node}" if match.kind == "instance" else ""
    return replace(match, kind="action", name=f"{verb} maintenance of {match.name}{where}")
