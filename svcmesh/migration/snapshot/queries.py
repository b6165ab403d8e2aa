"""Converts prepared queries, whose snapshot fields match those of the API."""

from msgspec.structs import replace

from svcmesh.acl.records import Token
from svcmesh.catalog.records import QueryRecord
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.lib.golang.json_fields import FieldError
from svcmesh.migration.snapshot.builder import QUERIES, StateBuilder, UnsupportedRecordError
from svcmesh.migration.snapshot.stream import RawRecord, given, texts
from svcmesh.queries.definition import QueryError, check_query, check_template, parse_query
from svcmesh.queries.prepared import BY_ACCESSOR

FIELDS = ("Name", "Session", "Token", "DNS", "Template", "Service")


class Reader:
    """Converts prepared queries, and resolves their tokens after all tokens have been read."""

    def __init__(self, into: StateBuilder) -> None:
        self._into = into
        self._queries: list[QueryRecord] = []

    def take(self, record: RawRecord) -> None:
        one = texts(record.value)
        body = {name: given(one[name]) for name in FIELDS if one.get(name) is not None}
        try:
            query, _ = parse_query(body)
            query = replace(query, id=one["ID"].lower(), claim=one["CreateIndex"])
            check_query(query)
            check_template(query)
        except (FieldError, QueryError) as error:
            name = one["Name"] or one["ID"]
            raise UnsupportedRecordError(
                QUERIES, f"prepared query {name!r:.100}: {error}"
            ) from error
        self._queries.append(query)

    def finish(self) -> None:
        """Store the queries with accessor IDs in place of secrets, as every agent gets a copy."""
        tokens = {one.secret: one.id for one in self._into.access if isinstance(one, Token)}
        for query in self._queries:
            accessor = tokens.get(query.token)
            named = query if accessor is None else replace(query, token=BY_ACCESSOR + accessor)
            self._into.external[body_key(named)] = named
