"""Encoding of Consul snapshot records, compared with those that Consul 1.8.7 wrote."""

import json
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest

from svcmesh.migration.snapshot import writing
from svcmesh.migration.snapshot.api_records import record_of, records_of_node
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.stream import RawRecord, go_time_ns, read_untrusted
from svcmesh.store.forwarding.archive import read_archive_untrusted

SAMPLES = Path(__file__).parent / "samples"


def read_back(*records: bytes) -> list[RawRecord]:
    header, *found = read_untrusted(BytesIO(b"".join([writing.header(7), *records])))
    assert header.value == {b"LastIndex": 7}
    return found


def recorded(name: str, kind: int) -> dict[bytes, Any]:
    """Return a sample snapshot's records of one type, keyed by ID, secret or name."""
    with (SAMPLES / f"{name}.snap").open("rb") as file, read_archive_untrusted(file) as archive:
        records = [one.value for one in read_untrusted(archive.file()) if one.type == kind]
    return {name_of(one): one for one in records}


def name_of(value: dict[bytes, Any]) -> Any:
    return value.get(b"ID") or value.get(b"SecretID") or value[b"Name"]


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("access", 17),
        ("access", 19),
        ("access", 23),
        ("access", 25),
        ("access", 27),
        ("catalog", 3),
    ],
)
def test_api_objects_encode_like_consul_snapshot_records(name: str, kind: int) -> None:
    answers = json.loads((SAMPLES / "answers.json").read_text())[name][str(kind)]
    originals = recorded(name, kind)
    encoded = read_back(*(writing.api_record(record_of(kind, one)) for one in answers))
    assert {one.type for one in encoded} == {kind}
    for one in encoded:
        original = originals[name_of(one.value)]
        shared = {field: one.value[field] for field in original if field in one.value}
        expected = {field: original[field] for field in shared}
        for field in shared.keys() & {b"CreateTime", b"ExpirationTime"}:
            # Compare instants, because the time zone depends on the writer.
            assert len(shared[field] or b"") == len(expected[field] or b"")
            assert go_time_ns(shared.pop(field)) == go_time_ns(expected.pop(field))
        assert shared == expected
        # Consul reads missing fields as empty. A legacy token's rules become a policy in svcmesh.
        missing = original.keys() - one.value.keys() - {b"Type", b"Rules"}
        assert not any(original[field] for field in missing)


def test_check_durations_are_encoded_as_nanoseconds() -> None:
    definition = {"HTTP": "http://x/", "Interval": "30s", "Timeout": ""}
    check = {"CheckID": "c", "Status": "passing", "Definition": definition}
    node = {"Node": "n", "Address": "a", "Checks": [check]}
    _, found = read_back(*map(writing.api_record, records_of_node(node, "dc1")))
    assert found.value[b"Check"][b"Definition"][b"Interval"] == 30 * 10**9


def test_keys_are_bytes_and_an_empty_value_is_none() -> None:
    row = ("a/\udcff", b"", 3, 1, "s", 4, 5)
    key, tombstone = read_back(writing.key(row), writing.deleted_key("gone", 9))
    assert key.type == RecordType.KEY
    assert key.value == {
        b"Key": b"a/\xff", b"Value": None, b"Flags": 3, b"LockIndex": 1, b"Session": b"s",
        b"CreateIndex": 4, b"ModifyIndex": 5,
    }  # fmt: skip
    assert (tombstone.type, tombstone.value) == (5, {b"Key": b"gone", b"ModifyIndex": 9})
