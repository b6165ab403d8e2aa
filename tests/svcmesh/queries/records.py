"""Builds prepared query records for tests."""

from typing import Any

from svcmesh.catalog.records import QueryRecord


def query_record(name: str = "q", *, number: int = 1, **fields: Any) -> QueryRecord:
    """Return a query for the service `web`, with an ID derived from `number`."""
    values = {"service": "web", "claim": number, **fields}
    return QueryRecord(id=f"00000000-0000-0000-0000-{number:012}", name=name, **values)
