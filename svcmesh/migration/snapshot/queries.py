"""Converts prepared queries, whose snapshot fields match those of the API."""

from msgspec.structs import replace

from svcmesh.acl.records import Token
from svcmesh.catalog.records import QueryRecord
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.lib.golang.json_fields import FieldError
from svcmesh.migration.snapshot.builder import QUERIES, StateBuilder, UnsupportedRecordError
from svcmesh.migration.snapshot.stream import RawRecord, decode_strings, without_nil
from svcmesh.queries.definition import QueryError, check_query, check_template, parse_query
from svcmesh.queries.prepared import BY_ACCESSOR

FIELDS = ("Name", "Session", "Token", "DNS", "Template", "Service")


class QueryReader:
    """Converts prepared queries, and resolves their tokens after all tokens have been read."""

    def __init__(self, builder: StateBuilder) -> None:
        self._builder = builder
        self._queries: list[QueryRecord] = []

    def add(self, record: RawRecord) -> None:
        fields = decode_strings(record.value)
        body = {name: without_nil(fields[name]) for name in FIELDS if fields.get(name) is not None}
        try:
            query, _ = parse_query(body)
            query = replace(query, id=fields["ID"].lower(), claim=fields["CreateIndex"])
            check_query(query)
            check_template(query)
        except (FieldError, QueryError) as error:
            name = fields["Name"] or fields["ID"]
            raise UnsupportedRecordError(
                QUERIES, f"prepared query {name!r:.100}: {error}"
            ) from error
        self._queries.append(query)

    def finish(self) -> None:
        """Add the prepared queries to the state, replacing token secret IDs with accessor IDs.

        Queries are replicated to every agent, so they should not contain secrets. A secret that
        belongs to no token in the snapshot is left as it is.
        """
        tokens = {
            record.secret: record.id for record in self._builder.access if isinstance(record, Token)
        }
        for query in self._queries:
            accessor = tokens.get(query.token)
            named = query if accessor is None else replace(query, token=BY_ACCESSOR + accessor)
            self._builder.external[body_key(named)] = named
