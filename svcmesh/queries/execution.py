"""Executing prepared queries on one agent, from its own catalog: which query, who, in which order.

What happens when nobody is found here, asking other data centers, is `failover.py`'s business. No
I/O.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from random import Random
from typing import Final, TypeVar

from msgspec import Struct

from svcmesh.acl.authorizer import Authorizer
from svcmesh.catalog.records import QueryRecord
from svcmesh.catalog.view.coordinates import NodeCoordinates, distance_key
from svcmesh.catalog.view.queries import QueryRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.errors import SvcmeshError
from svcmesh.queries.definition import QueryError
from svcmesh.queries.selection import NEAR_AGENT, NEAR_IP, Selection
from svcmesh.queries.templates import TemplateError, compiled

BY_NAME_ONLY: Final = "prepared query templates can only be resolved up by name, not by ID"

T = TypeVar("T")


class QueryNotFoundError(SvcmeshError):
    """No query has this id or name, and no template takes it."""

    http_status = 404

    def __init__(self) -> None:
        super().__init__("Query not found")


class QuerySource(Struct, frozen=True):
    """Who executes a query, as far as the answer depends on it."""

    near: str = ""
    """A node that the answer is to be near to, in place of the query's own wish; or `_agent`."""
    address: str = ""
    """The client's address, for `_ip`."""
    rights: Authorizer | None = None
    """What the client may see; None: what the token of the call may (`net/rpc/token_context.py`)."""


class QueryEngine:
    """Prepared queries on one agent. `rng` decides the order of what is not sorted."""

    def __init__(
        self, view: CatalogView, coordinates: NodeCoordinates, *, node_name: str, rng: Random
    ) -> None:
        self.view = view
        self._coordinates, self._node_name, self._rng = coordinates, node_name, rng

    def resolve(self, name: str) -> tuple[QueryRecord, QueryRow]:
        """The query of an id or a name, rendered if it is a template; and what it comes from.

        Raises:
            QueryNotFoundError: There is none.
            QueryError: It is a template that cannot be rendered for this name.
        """
        queries = self.view.queries
        row = queries.get(name)
        if row is not None:
            if row.is_template:
                raise QueryError(BY_NAME_ONLY)
            return row.record, row
        row = (queries.holder(name) if name else None) or queries.template_for(name)
        if not name or row is None:
            raise QueryNotFoundError
        if not row.is_template:
            return row.record, row
        try:
            return compiled(row.record).render(name), row
        except TemplateError as error:
            raise QueryError(str(error)) from None

    def asking_for(self, service: str) -> Iterator[tuple[str, QueryRow, Selection]]:
        """Queries for a service: the name to ask, the query, and which instances it selects.

        Of a template that is its own name with the service's behind it, if that leads there.
        """
        for row in tuple(self.view.queries):
            record = row.record
            name = f"{record.name}{service}" if row.is_template else record.name or record.id
            with suppress(QueryNotFoundError, QueryError):
                query, found = self.resolve(name)
                selection = Selection.of(query)
                # Another one may have the name.
                if found is row and selection.service == service.lower():
                    yield name, row, selection

    def near_node(self, query: QueryRecord, asker: QuerySource) -> str:
        """The node that an answer is to be near to; empty: none, or none that is known."""
        near = asker.near or query.near
        if near == NEAR_AGENT:
            return self._node_name
        if near == NEAR_IP:
            found = self.view.nodes_by_address(asker.address) if asker.address else ()
            return found[0].name if found else ""
        return near

    def drawn(self, rows: Sequence[T], count_max: int) -> list[T]:
        """So many of the rows at most, in random order."""
        return self._rng.sample(rows, min(len(rows), count_max))

    def distance(self, near: str) -> Callable[[str], float]:
        """How far a node is from the node `near`, in estimated round trips."""
        return distance_key(self._coordinates.of, near)

    def is_placed(self, node: str) -> bool:
        """Whether it is known where a node is in the network."""
        return self._coordinates.of(node) is not None
