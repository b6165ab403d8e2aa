"""Resolves prepared queries and orders their results, using the local catalog. No I/O.

`failover.py` queries other datacenters when no local instance matches.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from random import Random
from typing import Final

from msgspec import Struct

from dnsserver.names import query_of_srv_name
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


class QueryNotFoundError(SvcmeshError):
    """No prepared query has this ID or name, and no template matches the name."""

    http_status = 404

    def __init__(self) -> None:
        super().__init__("Query not found")


class QuerySource(Struct, frozen=True):
    """The properties of the calling client that affect a prepared query's result."""

    near: str = ""
    """A node name, `_agent` or `_ip` to sort by distance from. Overrides the query's `Near`."""
    address: str = ""
    """The client's address, for `_ip`."""
    authorizer: Authorizer | None = None
    """The client's permissions. None: use the request's token (`net/rpc/token_context.py`)."""
    stale_s_max: float = 0.0
    """The maximum age of a result that is served because another datacenter does not respond."""
    is_dns: bool = False
    """Whether the client needs an address that DNS can return. Other instances are then skipped."""


class QueryEngine:
    """Resolves prepared queries against a catalog view. `rng` shuffles unsorted results."""

    def __init__(
        self, view: CatalogView, coordinates: NodeCoordinates, *, node_name: str, rng: Random
    ) -> None:
        self.view = view
        self._coordinates, self._node_name, self._rng = coordinates, node_name, rng

    def resolve(self, name: str) -> tuple[QueryRecord, QueryRow]:
        """Look up a prepared query by ID or name, and return it with its catalog row.

        A template is returned rendered for `name`. If nothing matches an RFC 2782 name such as
        `_web._tcp`, it stands for `web`.

        Raises:
            QueryNotFoundError: No query or template matches.
            QueryError: A template was requested by ID, or cannot be rendered for `name`.
        """
        try:
            return self._resolve_literal(name)
        except QueryNotFoundError:
            return self._resolve_literal(query_of_srv_name(name))

    def _resolve_literal(self, name: str) -> tuple[QueryRecord, QueryRow]:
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

    def queries_for_service(self, service: str) -> Iterator[tuple[str, QueryRow, Selection]]:
        """Yield the lookup name, row and selection of each query that targets `service`.

        A template is tried with its prefix followed by the service name.
        """
        for row in tuple(self.view.queries):
            record = row.record
            name = f"{record.name}{service}" if row.is_template else record.name or record.id
            with suppress(QueryNotFoundError, QueryError):
                query, found = self.resolve(name)
                selection = Selection.of(query)
                # The name may resolve to a different query.
                if found is row and selection.service == service.lower():
                    yield name, row, selection

    def near_node(self, query: QueryRecord, source: QuerySource) -> str:
        """Return the name of the node to sort results by distance from.

        Return "" if no `near` is set, or if it is `_ip` and no node has the client's address.
        """
        near = source.near or query.near
        if near == NEAR_AGENT:
            return self._node_name
        if near == NEAR_IP:
            found = self.view.nodes_by_address(source.address) if source.address else ()
            return found[0].name if found else ""
        return near

    def sample[T](self, rows: Sequence[T], count_max: int) -> list[T]:
        """Return up to `count_max` of `rows`, in random order."""
        return self._rng.sample(rows, min(len(rows), count_max))

    def distance(self, near: str) -> Callable[[str], float]:
        """Return a function that maps a node name to its estimated RTT from node `near`."""
        return distance_key(self._coordinates.of, near)

    def has_coordinate(self, node: str) -> bool:
        """Return whether the node's network coordinate is known."""
        return self._coordinates.of(node) is not None
