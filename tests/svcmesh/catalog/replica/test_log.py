"""`Log`, compared with a naive history of numbered writes."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from svcmesh.catalog.records import Kind, NodeId
from svcmesh.catalog.replica import log as log_module
from svcmesh.catalog.replica.entries import HASH_MASK, Entry, Origin, RecordKey, entry_hashes
from svcmesh.catalog.replica.log import Log
from tests.svcmesh.catalog.replica.replicas import scenario
from tests.svcmesh.catalog.replica.rows import service

ORIGIN = Origin(NodeId("a" * 8), 1)

History = list[tuple[str, bytes | None]]
histories = st.lists(
    st.tuples(st.sampled_from("abcde"), st.one_of(st.none(), st.binary(max_size=3))), max_size=25
)


def entry(seq: int, key: str, raw: bytes | None, *, received_at: float = 0.0) -> Entry:
    return Entry(RecordKey("", Kind.SERVICE, key), seq, raw, None, received_at=received_at)


def written(history: History) -> Log:
    """Return a complete log of the writes in `history`."""
    log = Log(ORIGIN)
    for seq, (key, raw) in enumerate(history, start=1):
        log.put(entry(seq, key, raw, received_at=float(seq)))
        log.advance(seq - 1, seq)
    return log


def latest(history: History) -> dict[str, tuple[int, bytes | None]]:
    """Return the last write of every key."""
    return {key: (seq, raw) for seq, (key, raw) in enumerate(history, start=1)}


def content(log: Log) -> dict[str, tuple[int, bytes | None]]:
    return {e.key.id: (e.seq, e.raw) for e in log.entries()}


@given(histories)
def test_log_holds_the_last_write_of_each_key_in_sequence_order(
    history: History,
) -> None:
    log = written(history)
    table = latest(history)
    assert content(log) == table
    assert [e.seq for e in log.entries()] == sorted(seq for seq, _ in table.values())
    assert log.live == sum(raw is not None for _, raw in table.values())
    assert log.tombstones == sum(raw is None for _, raw in table.values())
    assert log.through == len(history)


@given(histories, st.integers(1, 200))
def test_consecutive_pages_contain_each_entry_once(history: History, budget: int) -> None:
    log = written(history)
    after, found, pages = 0, [], 0
    while after < log.through:
        entries, through = log.page(after, budget)
        assert all(after < e.seq <= through for e in entries)
        assert len(entries) <= 1 or sum(e.size_bytes for e in entries) <= budget
        found += entries
        after, pages = through, pages + 1
    assert found == list(log.entries())
    assert pages <= len(found) + 1


@given(histories, st.integers(40, 200), st.randoms(use_true_random=False))
def test_reordered_and_duplicated_pages_reproduce_the_log(
    history: History, budget: int, order: Random
) -> None:
    source = Log(ORIGIN)
    pages: list[tuple[list[Entry], int, int]] = []
    for seq, (key, raw) in enumerate(history, start=1):
        source.put(entry(seq, key, raw))
        source.advance(seq - 1, seq)
        if order.random() < 0.5:
            after = order.randrange(seq)
            entries, through = source.page(after, budget)
            pages.append((entries, after, through))
    after = 0
    while after < source.through:
        entries, through = source.page(after, budget)
        pages.append((entries, after, through))
        after = through
    pages += order.choices(pages, k=3) if pages else []
    order.shuffle(pages)
    log = Log(ORIGIN)
    for entries, after, through in pages:
        copies = [replace(e) for e in entries]
        # Use the bulk path where possible.
        if order.random() < 0.5 or log.extend(copies) is None:
            for e in copies:
                log.put(e)
        log.advance(after, through)
    assert content(log) == content(source)
    assert (log.through, log.hash) == (source.through, source.hash)
    assert not [*log.loose()]


def test_entries_after_a_gap_are_out_of_order_until_it_is_filled() -> None:
    log = Log(ORIGIN)
    log.put(entry(5, "e", b"5"))
    log.advance(4, 5)
    assert log.through == 0
    assert [e.seq for e in log.loose()] == [5]
    assert log.page(0, 1000) == ([], 0)
    log.put(entry(2, "b", b"2"))
    log.advance(0, 3)
    assert log.through == 3
    log.advance(3, 4)
    assert log.through == 5
    assert not [*log.loose()]
    assert log.loose_hash == 0


def test_ranges_after_a_gap_are_bounded() -> None:
    log = Log(ORIGIN)
    for start in range(10, 10_000, 2):
        log.advance(start, start + 1)
    log.advance(0, 10)
    assert 10 < log.through < 10_000


def test_an_older_write_of_a_key_changes_nothing() -> None:
    log = Log(ORIGIN)
    log.put(entry(7, "a", b"new"))
    before = log.hash
    late = entry(3, "a", b"old")
    assert log.put(late) is late
    assert log.put(entry(7, "a", b"other")).raw == b"other"
    assert content(log) == {"a": (7, b"new")}
    assert log.hash == before


@given(histories, histories)
def test_hash_depends_only_on_live_records(history: History, other: History) -> None:
    one, two = written(history), written(other)
    live_one = {key: value for key, value in latest(history).items() if value[1] is not None}
    live_two = {key: value for key, value in latest(other).items() if value[1] is not None}
    assert (one.hash == two.hash) == (live_one == live_two)


@given(histories, st.integers(0, 30), st.integers(0, 10))
def test_purging_tombstones_raises_the_floor_and_keeps_live_records(
    history: History, before: int, keep_max: int
) -> None:
    log = written(history)
    live = {key: value for key, value in content(log).items() if value[1] is not None}
    deleted = sorted(seq for seq, raw in latest(history).values() if raw is None)
    hash_before = log.hash
    forgotten = log.forget_deletes(before=float(before), keep_max=keep_max)
    # Tombstones arrived in order, one per second. Old and excess ones are purged.
    expected = [seq for n, seq in enumerate(deleted) if seq < before or n < len(deleted) - keep_max]
    assert [e.seq for e in forgotten] == expected
    assert log.floor == max(expected, default=0)
    assert {key: value for key, value in content(log).items() if value[1] is not None} == live
    assert log.tombstones == len(deleted) - len(expected)
    assert log.hash == hash_before


def test_tombstones_after_a_gap_are_not_purged() -> None:
    log = Log(ORIGIN)
    log.put(entry(5, "a", None))
    assert log.forget_deletes(before=100.0, keep_max=0) == []
    assert log.floor == 0
    assert log.tombstones == 1


def test_late_tombstone_is_retained_for_its_full_time_and_delays_those_after_it() -> None:
    log = Log(ORIGIN)
    log.put(entry(2, "b", None, received_at=10.0))
    log.put(entry(1, "a", None, received_at=20.0))
    log.advance(0, 2)
    assert log.forget_deletes(before=15.0, keep_max=10) == []
    assert [e.seq for e in log.forget_deletes(before=25.0, keep_max=10)] == [1, 2]
    assert log.floor == 2


SEQ_MAX = 12


class NaiveLog:
    """The latest entry of each key, and the sequence numbers that are known not to be missing."""

    def __init__(self) -> None:
        self.by_key: dict[RecordKey, Entry] = {}
        self.covered: set[int] = set()

    def put(self, new: Entry) -> Entry | None:
        old = self.by_key.get(new.key)
        if (old and old.seq >= new.seq) or any(e.seq == new.seq for e in self.by_key.values()):
            return new
        self.by_key[new.key] = new
        return old

    def assert_matches(self, log: Log, after: int) -> None:
        entries = sorted(self.by_key.values(), key=lambda e: e.seq)
        through = min(set(range(1, SEQ_MAX + 2)) - self.covered) - 1
        live = [e for e in entries if e.raw is not None]
        loose = [e for e in entries if e.seq > through]
        assert (list(log.entries()), log.through) == (entries, through)
        assert (log.live, log.tombstones) == (len(live), len(entries) - len(live))
        assert log.size_bytes == sum(len(e.raw) for e in live)
        assert log.hash == sum(entry_hashes(ORIGIN, live)) & HASH_MASK
        assert log.loose_hash == sum(entry_hashes(ORIGIN, loose)) & HASH_MASK
        assert log.loose_count == len(loose)
        assert list(log.loose(after)) == [e for e in loose if e.seq > after]
        page = [e for e in entries if after < e.seq <= through]
        assert log.page(after, sum(e.size_bytes for e in page)) == (page, max(after, through))
        assert [seq for seq in range(SEQ_MAX + 2) if log.has(seq)] == [e.seq for e in entries]
        assert log.is_empty is not bool(entries or through)
        assert log.is_new is not bool(entries or self.covered)


def test_overlapping_entries_and_ranges_in_any_order_match_a_naive_log() -> None:
    for seed in range(100):
        rng, log, naive = Random(seed), Log(ORIGIN), NaiveLog()
        with scenario(seed):
            for step in range(12):
                after = rng.randrange(min(3 * step + 2, SEQ_MAX - 2))
                entries = [
                    entry(after + rng.randint(1, 3), key, rng.choice([None, None, b"", b"xy"]))
                    for key in rng.choices("abcdefgh", k=rng.randrange(4))
                ]
                if rng.random() < 0.5:
                    through = after + rng.randrange(4)
                    log.advance(after, through)
                    naive.covered.update(range(after + 1, through + 1))
                elif log.extend(entries) is None:
                    assert list(map(log.put, entries)) == list(map(naive.put, entries))
                else:
                    assert {naive.put(one) for one in entries} == {None}
                naive.assert_matches(log, rng.randrange(SEQ_MAX))


@pytest.mark.parametrize(
    ("seqs", "is_appended"),
    [([3, 4], True), ([2, 3], False), ([3, 3], False), ([3, 5, 4], False), ([], False)],
)
def test_only_rising_sequences_above_the_stored_ones_are_appended_in_bulk(seqs, is_appended):
    log = Log(ORIGIN)
    log.extend([entry(1, "a", b"x"), entry(2, "b", b"x")])
    rows = log.extend([entry(seq, f"key{n}", None) for n, seq in enumerate(seqs)])
    assert (rows is not None) is is_appended
    assert [e.seq for e in log.entries()] == ([1, 2, *seqs] if is_appended else [1, 2])
    assert log.tombstones == (len(seqs) if is_appended else 0)


def test_range_inside_a_known_range_does_not_shorten_it() -> None:
    log = Log(ORIGIN)
    for after, through in ((2, 9), (4, 5), (11, 12), (0, 3)):
        log.advance(after, through)
    assert log.through == 9
    log.advance(9, 15)
    assert log.through == 15


def test_copy_is_independent_of_its_original() -> None:
    log = written([("a", b"1"), ("b", None)])
    log.advance(3, 4)
    other = log.copy()
    other.put(entry(3, "a", None))
    other.advance(2, 3)
    assert (content(other), other.through) == ({"a": (3, None), "b": (2, None)}, 4)
    assert (content(log), log.tombstones) == ({"a": (1, b"1"), "b": (2, None)}, 1)
    log.advance(2, 3)
    assert log.through == 4


def test_bodies_leave_out_tombstones_and_records_that_cannot_be_decoded() -> None:
    log = written([("a", None), ("b", b"future")])
    record = replace(entry(3, "c", b"raw"), body=service("c"))
    log.put(record)
    assert log.bodies() == {record.key: record.body}
    assert (log.get(record.key), log.get(record.key._replace(id="d"))) == (record, None)


def test_log_has_its_base_once_it_is_complete_up_to_that_sequence() -> None:
    log = Log(ORIGIN, base=2)
    log.advance(0, 1)
    assert not log.has_base
    log.advance(1, 2)
    assert log.has_base


def test_floor_from_a_full_transfer_is_not_lowered_by_purging() -> None:
    log = Log(ORIGIN, floor=5)
    assert not log.is_new
    log.put(entry(1, "a", None))
    log.advance(0, 1)
    assert log.forget_deletes(before=1.0, keep_max=10)
    assert log.floor == 5


def test_repeated_purges_remove_each_tombstone_once_it_is_too_old_or_in_excess() -> None:
    log = written([(key, None) for key in "abcd"])
    for before, keep_max, purged in [(1.0, 4, []), (1.0, 3, [1]), (2.0, 3, []), (2.5, 3, [2])]:
        assert [e.seq for e in log.forget_deletes(before=before, keep_max=keep_max)] == purged


def test_one_call_purges_a_limited_number_of_tombstones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_module, "FORGET_MAX", 2)
    log = written([(key, None) for key in "abc"])
    assert [len(log.forget_deletes(before=9.0, keep_max=9)) for _ in range(3)] == [2, 1, 0]
