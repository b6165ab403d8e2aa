"""The query path parses few names, however many distinct ones clients ask for."""

import pytest

from dnsserver.wire.records import NOERROR, NXDOMAIN
from svcmesh.diagnostics.lookups.counts import (
    KEYS_MAX,
    UNCHECKED_FAILURES_MAX,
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


@pytest.mark.parametrize(
    ("name", "is_counted", "is_reported"),
    [
        ("v1.web", True, False),
        ("_web._v1", True, False),
        ("x.web", False, True),
        ("x.y", False, False),
    ],
)
def test_unknown_tag_is_dropped_during_a_flood_without_being_parsed(
    name: str, is_counted: bool, is_reported: bool
) -> None:
    suffixes = {wire_name("service.consul")}
    counts = LookupCounts(FloodFilter(lambda _: True, suffixes, lambda: {b"web", b"v1"}))
    counts.is_enabled = True
    for number in range(UNCHECKED_FAILURES_MAX):
        counts.count_dns(wire_name(f"n{number}.service.consul"), NXDOMAIN, "10.7.0.7", None)
    counts.count_dns(wire_name(f"{name}.service.consul"), NXDOMAIN, "10.7.0.7", None)
    kept, has_dropped = counts.take()
    assert (len(kept), has_dropped) == (UNCHECKED_FAILURES_MAX + is_counted, is_reported)
    assert counts.take() == ({}, False)
