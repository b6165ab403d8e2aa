"""The table of prepared queries, indexed by ID and by name. No I/O.

Names are unique, ignoring case. If both sides of a network partition assign the same name, the
query with the lowest (claim, id) holds it on every agent, and the others cannot be found by name
until it is released. `svcmesh.queries` executes queries.
"""

from bisect import insort
from collections.abc import Iterator

from svcmesh.catalog.records import QueryRecord


class QueryRow:
    """A prepared query with its create and modify indexes."""

    __slots__ = ("create_index", "modify_index", "record")

    def __init__(self, record: QueryRecord, index: int) -> None:
        self.record = record
        self.create_index = self.modify_index = index

    @property
    def is_template(self) -> bool:
        """Whether the query is a template, which matches every name that starts with its own."""
        return bool(self.record.template_type)

    @property
    def name_key(self) -> str | None:
        """The lowercase name that the query claims; None if it is unnamed and not a template."""
        return self.record.name.lower() if self.record.name or self.is_template else None

    def __lt__(self, other: QueryRow) -> bool:
        """Return whether this query takes precedence over `other` in a name conflict."""
        return (self.record.claim, self.record.id) < (other.record.claim, other.record.id)


class QueryTable:
    """Prepared queries by ID and name. Only `CatalogView` modifies the table."""

    def __init__(self) -> None:
        self._by_id: dict[str, QueryRow] = {}
        self._by_name: dict[str, list[QueryRow]] = {}
        """All queries that claim each name, with the holder first."""
        self._bound: dict[str, QueryRow] = {}
        """The queries that are bound to a session, by query ID."""
        self._name_lengths: set[int] = set()
        """Trying only prefixes of these lengths keeps a lookup linear in the length of the name."""

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[QueryRow]:
        """Yield all queries, sorted by ID."""
        return (self._by_id[id_] for id_ in sorted(self._by_id))

    def get(self, query_id: str) -> QueryRow | None:
        """Return the query with this ID (case-insensitive), or None."""
        return self._by_id.get(query_id.lower())

    def holder(self, name: str) -> QueryRow | None:
        """Return the query that holds `name`, or None. "" finds the catch-all template."""
        rows = self._by_name.get(name.lower())
        return rows[0] if rows else None

    def template_for(self, name: str) -> QueryRow | None:
        """Return the template whose name is the longest prefix of `name`, or None."""
        folded = name.lower()
        for end in sorted(self._name_lengths, reverse=True):
            rows = self._by_name.get(folded[:end])
            if rows and rows[0].is_template:
                return rows[0]
        return None

    def bound(self) -> list[QueryRow]:
        """Return the queries that are bound to a session."""
        return list(self._bound.values())

    def put(self, record: QueryRecord, *, index: int) -> None:
        """Add or replace a query."""
        row = self._by_id.get(record.id)
        if row is None:
            row = self._by_id[record.id] = QueryRow(record, index)
        else:
            self._unindex(row)
            row.record, row.modify_index = record, index
        if record.session:
            self._bound[record.id] = row
        if row.name_key is not None:
            insort(self._by_name.setdefault(row.name_key, []), row)
            self._name_lengths.add(len(row.name_key))

    def remove(self, query_id: str) -> None:
        """Remove a query, if it exists."""
        row = self._by_id.pop(query_id, None)
        if row is not None:
            self._unindex(row)

    def _unindex(self, row: QueryRow) -> None:
        self._bound.pop(row.record.id, None)
        key = row.name_key
        if key is None:
            return
        rows = self._by_name[key]
        rows.remove(row)
        if not rows:
            del self._by_name[key]
