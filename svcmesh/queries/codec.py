"""The RPCs that execute prepared queries in other datacenters, and their encoding.

Records use the catalog's own encoding (see `_Row`). Decoded rows have the same types as those of a
`CatalogView`, but are not part of any view.
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final

from msgspec import Struct

from svcmesh.catalog.records import (
    CheckRecord,
    Kind,
    NodeId,
    NodeRecord,
    QueryRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.bodies import decode_body_untrusted, encode_body
from svcmesh.catalog.view.rows import CheckRow, NodeRow, ServiceRow
from svcmesh.errors import DecodeError
from svcmesh.net.rpc import AllowedCallers, Rpc
from svcmesh.net.rpc.bodies import read_untrusted

Packed = list[Any]
"""A list that msgpack can serialize."""
PackedQuery = tuple[str, bytes]
"""A prepared query's ID and its encoded record."""
PackedRows = list[Any]
"""Service instances. There can be thousands, so `unpack_rows_untrusted` validates them lazily."""


REASON: Final = "query-instances"


class ExecuteQuery(Rpc[PackedRows], frozen=True):
    """Executes a query during a failover. The result is filtered for the caller's token."""

    METHOD = "query.execute"
    CALLERS = AllowedCallers.ALL

    query: PackedQuery
    limit: int
    """The maximum number of instances, or 0 for the server's limit."""


class NamedQueryResult(Struct, frozen=True, array_like=True):
    query: PackedQuery
    datacenter: str
    """The datacenter that has the instances."""
    failovers: int
    rows: PackedRows


class ExecuteNamedQuery(Rpc[NamedQueryResult], frozen=True):
    """Executes a query that the remote datacenter stores, authorized as for a local client."""

    METHOD = "query.named"
    CALLERS = AllowedCallers.ALL

    name: str
    client: str
    """The IP address of the client."""
    limit: int
    is_connect: bool = False
    """Whether to select mesh endpoints."""
    is_dns: bool = False
    """As in `QuerySource`."""


def pack_query(record: QueryRecord) -> PackedQuery:
    """Encode a prepared query for sending to another datacenter."""
    return record.id, encode_body(record)


def unpack_query_untrusted(packed: PackedQuery) -> QueryRecord:
    """Decode a prepared query that `pack_query` encoded.

    Raises:
        DecodeError: `packed` is not a valid query.
    """
    query_id, raw = packed
    return _record(Kind.QUERY, query_id, raw, QueryRecord)


def pack_rows(rows: Iterable[ServiceRow]) -> Iterator[Packed]:
    """Lazily encode service instances, each with its node and checks. Skip removed nodes."""
    return (_pack_row(row) for row in rows if row.node.is_shown)


def unpack_rows_untrusted(packed: PackedRows) -> Iterator[ServiceRow]:
    """Lazily decode the service instances that another datacenter sent.

    Raises:
        DecodeError: A row is malformed. This is raised during iteration.
    """
    return map(_unpack_row, packed)


def _pack_row(row: ServiceRow) -> Packed:
    node = row.node
    checks = [
        [check.record.id, encode_body(check.record), check.create_index, check.modify_index]
        for check in chain(node.node_checks, row.checks)
    ]
    return [
        node.name,
        node.node_id,
        encode_body(node.body),
        [node.create_index, node.modify_index],
        row.record.id,
        encode_body(row.record),
        [row.create_index, row.modify_index],
        checks,
    ]


_Indexes = tuple[int, int]
"""The create index and the modify index."""
_Check = tuple[str, bytes, int, int]
_Row = tuple[str, str | None, bytes, _Indexes, str, bytes, _Indexes, list[_Check]]


def _unpack_row(packed: object) -> ServiceRow:
    name, node_id, raw_node, node_indexes, service_id, raw_service, indexes, checks = (
        read_untrusted(packed, _Row, REASON)
    )
    node = NodeRow(None if node_id is None else NodeId(node_id), name.lower())
    node.name, node.record, node.is_shown = name, _record(Kind.NODE, "", raw_node, NodeRecord), True
    node.create_index, node.modify_index = node_indexes
    service = _record(Kind.SERVICE, service_id, raw_service, ServiceRecord)
    row = node.services[service_id] = ServiceRow(node, service, *indexes)
    checks_by_service = node.checks_by_service
    for check_id, raw, *check_indexes in checks:
        record = _record(Kind.CHECK, check_id, raw, CheckRecord)
        check = node.checks[check_id] = CheckRow(node, record, *check_indexes)
        checks_by_service[record.service_id] = (
            *checks_by_service.get(record.service_id, ()),
            check,
        )
    return row


def _record[R: (NodeRecord, ServiceRecord, CheckRecord, QueryRecord)](
    kind: Kind, record_id: str, raw: bytes, record_type: type[R]
) -> R:
    record = decode_body_untrusted(kind, record_id, raw)
    if not isinstance(record, record_type):
        raise DecodeError(REASON, f"expected a {kind.name.lower()} record")
    return record
