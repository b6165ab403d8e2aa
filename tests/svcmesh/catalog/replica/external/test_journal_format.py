"""Encoding transactions, and reading journals that are incomplete, damaged or from 1.2.0."""

import zlib
from base64 import b64decode, b64encode

import pytest

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.external import journal_format
from svcmesh.catalog.replica.external.journal_format import (
    SavedVersion,
    Transaction,
    fits_unpacked_untrusted,
    replay_untrusted,
)
from tests.svcmesh.catalog.replica.external.recorded import VALUES_OF_1_2_0
from tests.svcmesh.catalog.replica.external.stores import entry, key, origin


def transaction(writer, *entries, **fields):
    changes = Transaction(versions={origin(writer): SavedVersion(writer, 1, 9, 2)}, **fields)
    changes.add(origin(writer), entries)
    return changes


def journal(*transactions):
    values = {}
    for one in transactions:
        values |= one.pack(after=len(values))
    return values


def test_replay_is_the_result_of_all_transactions():
    query = Entry(RecordKey("", Kind.QUERY, "q"), 3, None, None, 1)
    state = {"datacenter": "dc2", "unshared_ms": 5, "cluster_ids": ("new", "old")}
    second = transaction("b", entry("x", 1, 2), query, **state)
    second.rows[key("y")] = None
    first = transaction("a", entry("x", 1), entry("y", 2), entry("z", 4), query, datacenter="dc1")
    replay = replay_untrusted(journal(first, second) | {"unknown": b"?"})

    expected = transaction("a", entry("z", 4), **state)
    expected.add(origin("b"), [entry("x", 1, 2), query])
    expected.versions |= second.versions
    assert (replay.content, replay.row_count, replay.query_ids) == (expected, 6, ["q", "q"])
    assert (replay.is_damaged, replay.is_appendable) == (False, True)


@pytest.mark.parametrize(
    ("kept", "ids", "is_damaged", "is_appendable"),
    [
        (0, "", False, False),
        (1, "ab", True, False),
        (2, "abc", False, True),
        (3, "abc", False, False),
        (4, "abcdef", False, True),
    ],
)
def test_large_transaction_is_split_and_takes_effect_with_its_last_batch(
    monkeypatch, kept, ids, is_damaged, is_appendable
):
    parts = [transaction("a", *(entry(id_, ord(id_)) for id_ in each)) for each in ("abc", "def")]
    monkeypatch.setattr(journal_format, "BATCH_BYTES", 2 * parts[0].rows[key("a")].size_bytes)
    replay = replay_untrusted(dict([*journal(*parts).items()][:kept]))
    assert "".join(id_ for _, _, id_ in replay.content.rows) == ids
    assert (replay.is_damaged, replay.is_appendable) == (is_damaged, is_appendable)


def test_size_of_a_row_includes_its_body():
    rows = transaction("a", entry("x", 1, "x" * 1000), entry("y", 2, None)).rows.values()
    assert [row.size_bytes > 1000 for row in rows] == [True, False]


@pytest.mark.parametrize("garbage", [b"?", b64encode(b"\xc1"), b64encode(zlib.compress(b"\x01"))])
def test_unreadable_value_marks_the_journal_damaged_and_other_values_are_read_once(garbage):
    values = journal(transaction("a", entry("x", 1)))
    for damaged in (
        {"b7": garbage} | values,
        values | {"b7": garbage},
        {"r7": garbage} | VALUES_OF_1_2_0,
    ):
        replay = replay_untrusted(damaged)
        assert (replay.is_damaged, len(replay.content.rows)) == (True, 1)
        assert replay.is_old_format or replay.row_count == 1
        assert fits_unpacked_untrusted(damaged, bytes_max=1000)


def test_values_of_1_2_0_are_read_without_the_batches_from_before_the_downgrade():
    replay = replay_untrusted(journal(transaction("a", entry("x", 1))) | VALUES_OF_1_2_0)
    assert [*replay.content.rows] == [("", Kind.ROUTING, "db")]
    assert [*replay.content.versions.values()] == [SavedVersion("s/routing", 1, 1, 0)]
    assert (replay.is_old_format, replay.is_damaged, replay.is_appendable) == (True, False, False)


def test_take_entries_yields_small_batches_ordered_by_writer_and_sequence(monkeypatch):
    monkeypatch.setattr(journal_format, "RESTORED_MAX", 2)
    saved, writers = (
        Transaction({key("removed"): None}),
        [Origin("b", 1), Origin("a", 2), Origin("a", 1)],
    )
    for seq in 2, 1:
        for writer in writers:
            saved.add(writer, [entry(f"{writer}{seq}", seq)])
    steps = [(writer, [one.seq for one in entries]) for writer, entries in saved.take_entries()]
    assert (steps, saved.rows) == ([(writer, [1, 2]) for writer in reversed(writers)], {})


def test_transaction_with_only_a_version_or_only_a_removal_is_a_change():
    changes = [transaction("a"), Transaction({key("x"): None}), Transaction(datacenter="dc1")]
    assert [*map(bool, changes)] == [True, True, False]


def test_limit_on_the_unpacked_size_covers_all_batches_together(monkeypatch):
    values = journal(*[transaction("a", entry("x", 1, "x" * 1000))] * 2)
    monkeypatch.setattr(journal_format, "BATCH_BYTES", 100)
    size_bytes = sum(len(zlib.decompress(b64decode(value))) for value in values.values())
    assert fits_unpacked_untrusted(values, bytes_max=size_bytes)
    assert not fits_unpacked_untrusted(values, bytes_max=size_bytes - 1)
