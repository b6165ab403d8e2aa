"""Prepared queries: their fields are those of the API's bodies."""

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
    """Takes queries, and names their tokens once all are known."""

    def __init__(self, into: StateBuilder) -> None:
        self._into = into
        self._queries: list[QueryRecord] = []

    def take(self, record: RawRecord) -> None:
        """Take a query."""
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
        """Put the accessor in place of the secret, which every agent would know."""
        tokens = {one.secret: one.id for one in self._into.access if isinstance(one, Token)}
        for query in self._queries:
            accessor = tokens.get(query.token)
            named = query if accessor is None else replace(query, token=BY_ACCESSOR + accessor)
            self._into.external[body_key(named)] = named
