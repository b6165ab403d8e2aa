"""`Table`, compared with a dict."""

import tracemalloc
from array import array
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.catalog.records import Kind, ServiceRecord
from svcmesh.catalog.replica import table as table_module
from svcmesh.catalog.replica.bodies import decode_body_untrusted, encode_body
from svcmesh.catalog.replica.entries import Entry, RecordKey
from svcmesh.catalog.replica.table import Table

NIL = b"\xc0"
"""An encoded body that decodes to no record, but is not a tombstone."""

keys = st.builds(
    RecordKey, st.sampled_from("xyz"), st.just(Kind.SERVICE), st.sampled_from("abcdefgh")
)


def entry(key: RecordKey, seq: int) -> Entry:
    body = ServiceRecord(key.id, "web", port=seq)
    return Entry(key, seq, encode_body(body), body, clock=seq * 2)


@given(st.lists(keys, max_size=60))
def test_adds_and_removes_match_a_dict(toggled: list[RecordKey]) -> None:
    table = Table(is_external=True)
    expected: dict[RecordKey, Entry] = {}
    for seq, key in enumerate(toggled, start=1):
        number = table.find(key)
        assert (number is None) == (key not in expected)
        if number is None:
            expected[key] = entry(key, seq)
            table.add(expected[key], seq)
        else:
            assert table.entry(number) == expected.pop(key)
            table.remove(number)
    assert len(table) == len(expected)
    assert {e.key: e for e in map(table.entry, table)} == expected
    for key in toggled:
        number = table.find(key)
        assert expected.get(key) == (None if number is None else table.entry(number))


def test_a_large_table_finds_its_records_and_no_others() -> None:
    table = Table(is_external=True)
    all_keys = [RecordKey("x", Kind.SERVICE, str(n)) for n in range(5000)]
    for seq, key in enumerate(all_keys, start=1):
        table.add(entry(key, seq), seq)
    for key in all_keys[::3]:
        number = table.find(key)
        assert number is not None
        table.remove(number)
    assert [key for key in all_keys if table.find(key) is None] == all_keys[::3]
    assert all((n := table.find(key)) is None or table.entry(n).key == key for key in all_keys)


@given(st.lists(st.lists(keys, min_size=1, max_size=12), max_size=8))
def test_extend_adds_all_entries_or_none(batches: list[list[RecordKey]]) -> None:
    table = Table(is_external=True)
    expected: dict[RecordKey, Entry] = {}
    for seq, batch in enumerate(batches, start=1):
        entries = [entry(key, seq) for key in batch]
        is_new = len(set(batch)) == len(batch) and expected.keys().isdisjoint(batch)
        assert (table.extend(entries, array("Q", [seq] * len(batch))) is not None) == is_new
        if is_new:
            expected |= zip(batch, entries, strict=True)
        assert {e.key: e for e in map(table.entry, table)} == expected
        assert [key for key in batch if table.find(key) is None] == [
            key for key in batch if key not in expected
        ]


def test_removed_rows_are_reused() -> None:
    table = Table(is_external=True)
    for seq in range(1, 100):
        added = entry(RecordKey("x", Kind.SERVICE, str(seq)), seq)
        (number,) = table.extend([added], array("Q", [seq])) or [table.add(added, seq)]
        assert number == 1
        table.remove(number)


def test_unknown_body_fields_are_preserved() -> None:
    table = Table(is_external=True)
    key = RecordKey("", Kind.SERVICE, "a")
    raw = encode_body(ServiceRecord("a", "web"))
    # An array of eleven fields, and one more.
    longer = bytes((raw[0] + 1,)) + raw[1:] + b"\x07"
    newer = Entry(key, 1, longer, ServiceRecord("a", "web"))
    assert table.entry(table.add(newer, 0)) == newer


@given(st.text(), st.text(), st.text(st.characters()), st.floats(allow_nan=False))
def test_tombstone_is_found_and_returned_unchanged(
    node: str, kind: str, record_id: str, received_at: float
) -> None:
    table = Table(is_external=True)
    tombstone = Entry(RecordKey(node, kind, record_id), 7, None, None, 9, received_at)
    number = table.add(tombstone, 0)
    assert table.find(tombstone.key) == number
    assert table.entry(number) == tombstone
    assert not [*table.live()]


def test_body_with_missing_fields_decodes_to_none() -> None:
    raw = encode_body(ServiceRecord("a", "web"))
    # An array of eleven fields, without its last, nil.
    shorter = bytes((raw[0] - 1,)) + raw[1:-1]
    assert decode_body_untrusted(Kind.SERVICE, "a", shorter) is None
    assert decode_body_untrusted(Kind.CHECK, "a", b"\x90") is None


def test_copies_of_a_table_keep_separate_tombstones() -> None:
    def tombstone(record_id: str) -> Entry:
        return Entry(RecordKey("", Kind.SERVICE, record_id), 1, None, None)

    shared = [tombstone(str(n) * n) for n in range(200)]
    table = Table(is_external=True)
    table.extend(shared, array("Q", [0] * len(shared)))
    copied = table.copy()
    table.add(tombstone("only in the original"), 0)
    copied.add(tombstone("only in the copy"), 0)
    assert [*map(table.entry, table)] == [*shared, tombstone("only in the original")]
    assert [*map(copied.entry, copied)] == [*shared, tombstone("only in the copy")]


@pytest.mark.parametrize("is_external", [False, True])
@pytest.mark.parametrize("hash_mask", [2**32 - 1, 0x301], ids=["full hashes", "collisions"])
def test_table_and_its_earlier_copy_match_dicts(monkeypatch, is_external, hash_mask) -> None:
    monkeypatch.setattr(table_module, "KEY_HASH_MASK", hash_mask)
    monkeypatch.setattr(table_module, "PART_SLOTS", 32)
    rng, table, expected = Random(1), Table(is_external=is_external), {}
    node = "x" if is_external else ""
    all_keys = [RecordKey(node, Kind.SERVICE, str(n)) for n in range(40)]
    for seq in range(1, 120):
        key, clock = rng.choice(all_keys), seq * is_external
        if seq == 60:
            copied, copied_entries, view = table.copy(), dict(expected), table.live()
        if expected.pop(key, None):
            table.remove(table.find(key))
            continue
        body = entry(key, seq).body
        content = rng.choice([(encode_body(body), body), (None, None), (NIL, None)])
        added = expected[key] = Entry(key, seq, *content, clock)
        if seq % 2 or table.extend([added], array("Q", [seq])) is None:
            table.add(added, seq)
    for one, live, entries in ((table, table.live(), expected), (copied, view, copied_entries)):
        rows = {key: number for key in all_keys if (number := one.find(key))}
        assert (len(one), set(one)) == (len(entries), set(rows.values()))
        assert {key: one.entry(number) for key, number in rows.items()} == entries
        assert all(one.hashes[number] == entries[key].seq for key, number in rows.items())
        assert dict(live) == {key: each.body for key, each in entries.items() if each.body}


def test_memory_does_not_grow_while_records_are_added_and_removed() -> None:
    table = Table(is_external=False)
    added = Entry(RecordKey("", "x", "a"), 1, None, None)
    tracemalloc.start()
    try:
        for _ in range(1000):
            table.remove(table.add(added, 0))
        snapshot = tracemalloc.take_snapshot()
    finally:
        tracemalloc.stop()
    traces = snapshot.filter_traces([tracemalloc.Filter(True, table_module.__file__)]).traces
    assert sum(trace.size for trace in traces) < 4000


def test_any_number_of_tombstones_can_be_added_in_bulk() -> None:
    table = Table(is_external=False)
    added = [Entry(RecordKey("", "x", str(n) * 1000), n, None, None) for n in range(100)]
    assert [*map(table.entry, table.extend(added, array("Q", [0] * 100)))] == added
