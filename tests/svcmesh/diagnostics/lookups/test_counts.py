"""The query path parses few names, however many distinct ones clients ask for."""

import pytest

from dnsserver.records import NOERROR
from svcmesh.diagnostics.lookups.counts import (
    KEYS_MAX,
    UNCHECKED_KEYS_MAX,
    FloodFilter,
    Key,
    LookupCounts,
)
from tests.dnsserver.fakes import wire_name


@pytest.mark.parametrize(
    ("kind", "parsed_count"), [("service", KEYS_MAX - UNCHECKED_KEYS_MAX + 1), ("query", 0)]
)
def test_flood_of_existing_names_is_not_parsed_name_by_name(kind: str, parsed_count: int) -> None:
    parsed: list[Key] = []

    def is_wanted(key: Key) -> bool:
        parsed.append(key)
        return True

    counts = LookupCounts(FloodFilter(is_wanted, (), set))
    counts.is_enabled = True
    for number in range(KEYS_MAX + 100):
        counts.count_dns(wire_name(f"n{number}.{kind}.consul"), NOERROR, "10.7.0.7", None)
    kept, has_overflowed = counts.take()
    assert (len(kept), has_overflowed, len(parsed)) == (KEYS_MAX, True, parsed_count)
