"""Finds the node that `NODE.node` refers to: by name, or as in Consul, by its ID."""

import re
from typing import Final

from svcmesh.catalog.view.rows import NodeRow
from svcmesh.catalog.view.view import CatalogView

ID_PREFIX: Final = re.compile(r"[0-9a-f]{8}[0-9a-f-]*", re.IGNORECASE)
"""Differs from Consul, which needs only two digits, and so may resolve `db.node` to any node."""


def find_node(view: CatalogView, name: str) -> NodeRow | None:
    """Return the node that has this name, or else the only one whose ID starts with it."""
    return view.node(name) or (view.node_by_id(name.lower()) if ID_PREFIX.fullmatch(name) else None)
