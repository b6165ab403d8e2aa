"""The old and new values of changed catalog records."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.history.edits import EDITS_MAX, LETTERS_MAX, Edit, merge_edits, service_edits
from svcmesh.catalog.records import ServiceRecord

WEB = ServiceRecord("web", "web", ("blue", "v1.0"), 80, meta={"pool": "10"})


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, []),
        ({"port": 81, "address": "a"}, [("port", "80", "81"), ("address", "", "a")]),
        ({"tags": ("blue", "v1.1")}, [("version", "v1.0", "v1.1")]),
        ({"tags": ("v1.0", "blue")}, []),
        ({"tags": ("green", "v1.0")}, [("tags", "blue, v1.0", "green, v1.0")]),
        ({"tags": ("blue", "v1.0", "x" * 60)}, [("tags", "…", f"{'x' * 60}, …")]),
        ({"meta": {"zone": "b"}}, [("meta pool", "10", ""), ("meta zone", "", "b")]),
    ],
)
def test_only_changed_values_are_listed(fields: dict[str, object], expected: list[Edit]) -> None:
    assert list(service_edits(WEB, replace(WEB, **fields))) == expected


def test_version_in_metadata_is_listed_once() -> None:
    old, new = (replace(WEB, meta={"Release": version}) for version in ("1", "2"))
    assert service_edits(old, new) == (("version", "1", "2"),)


def test_number_and_length_of_values_are_bounded() -> None:
    edits = service_edits(WEB, replace(WEB, meta={f"k{n}": "x" * 500 for n in range(64)}))
    assert len(edits) == EDITS_MAX
    assert max(len(edit.new) for edit in edits) == LETTERS_MAX


def test_merging_keeps_the_first_and_last_value_and_drops_reverted_ones() -> None:
    earlier = Edit("port", "1", "2"), Edit("address", "a", "b")
    later = Edit("port", "2", "3"), Edit("address", "b", "a")
    assert merge_edits(earlier, later) == (("port", "1", "3"),)
