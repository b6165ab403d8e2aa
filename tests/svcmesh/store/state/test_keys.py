"""Tests the key space against a dictionary model, and its edge cases."""

import gc
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from svcmesh.lib.loop.steps import run_to_completion
from svcmesh.store.state import KvEntry, Row, iterator
from svcmesh.store.state import keys as keys_module
from svcmesh.store.state.keys import CompactedError, KeySpace
from tests.svcmesh.store.state.helpers import put
from tests.svcmesh.store.state.listing import all_entries

TEXTS = st.text(alphabet="ab/\U0010ffff", max_size=4)


def delete(keys: KeySpace, key: str, index: int) -> None:
    keys.begin()
    keys.delete(key, index=index)
    keys.commit()


def filled(*names: str) -> KeySpace:
    keys = KeySpace()
    for index, name in enumerate(names, start=1):
        put(keys, name, index)
    return keys


def test_keys_are_listed_in_order_and_folded_at_the_separator() -> None:
    keys = filled("a/c/2", "b", "a/b", "a/c/1")
    assert [entry.key for entry in all_entries(keys, "a/")] == ["a/b", "a/c/1", "a/c/2"]
    assert run_to_completion(keys.find_keys("a/", "/")) == ["a/b", "a/c/"]
    assert run_to_completion(keys.find_keys("", "/")) == ["a/", "b"]


def test_a_folder_that_is_a_key_itself_is_listed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(iterator, "ENTRIES_PER_PART", 1)
    keys = filled("a", "b/", "b/c", "b/d", "e/", "f")
    assert run_to_completion(keys.find_keys("", "/")) == ["a", "b/", "e/", "f"]
    assert run_to_completion(keys.find_keys("b/", "/")) == ["b/", "b/c", "b/d"]


def test_iterator_returns_keys_as_of_its_creation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(iterator, "ENTRIES_PER_PART", 2)
    keys = KeySpace()
    for index, key in enumerate("abcdf", 1):
        keys.put(KvEntry(key, b"", modify_index=index))
    names = keys.walk().names()
    first = next(names)
    keys.delete("d", index=6)
    keys.put(KvEntry("e", b"", modify_index=7))
    assert [*first, *chain.from_iterable(names)] == list("abcdf")


def test_prefix_with_the_highest_character_is_listed_correctly() -> None:
    last = "\U0010ffff"
    keys = filled("a", f"a{last}", f"a{last}b", "b", f"{last}{last}x")
    assert run_to_completion(keys.find_keys("a")) == ["a", f"a{last}", f"a{last}b"]
    assert run_to_completion(keys.find_keys(last)) == [f"{last}{last}x"]


def test_prefix_index_includes_deletions() -> None:
    keys = filled("a/1", "a/2", "b")
    assert run_to_completion(keys.find_prefix_index("a/")) == 2
    delete(keys, "a/2", 9)
    assert (
        run_to_completion(keys.find_prefix_index("a/")),
        run_to_completion(keys.find_prefix_index("b")),
        keys.key_index("a/1"),
    ) == (9, 3, 1)
    assert run_to_completion(keys.find_prefix_index("none")) == keys.key_index("a/2") == 9


@pytest.mark.parametrize("steps", range(3))
@pytest.mark.parametrize(("prefix", "is_deleted"), [("tree/a/", True), ("other/", False)])
def test_large_delete_is_noticed_whenever_its_clean_up_runs(
    prefix: str, is_deleted: bool, steps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keys_module, "DROPPED_MIN", 2)
    monkeypatch.setattr(keys_module, "HISTORY_CHANGES_MAX", 2)
    keys = filled("other/1", "tree/a/1", "tree/b/1", "tree/b/2")
    keys.begin()
    run_to_completion(keys.drop_below("tree/", index=5))
    keys.commit()
    search = keys.find_changes(4, prefix, is_exact=False)
    for _ in range(steps):
        next(search)
    keys.clean_up()
    if is_deleted:
        with pytest.raises(CompactedError):
            run_to_completion(search)
    else:
        assert run_to_completion(search) == []


def test_past_revisions_can_be_read() -> None:
    keys = KeySpace()
    put(keys, "a", 1, b"one")
    put(keys, "a", 2, b"two")
    delete(keys, "a", 3)
    found = [
        [row[1] for row in run_to_completion(keys.find_at(revision, "a", is_exact=True))]
        for revision in range(4)
    ]
    assert found == [[], [b"one"], [b"two"], []]


def test_compacted_revision_is_rejected_and_later_ones_are_correct(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(keys_module, "HISTORY_CHANGES_MAX", 3)
    keys = KeySpace()
    for index in range(1, 8):
        put(keys, "a", index, b"%d" % index)
    with pytest.raises(CompactedError):
        run_to_completion(keys.find_at(3, "a", is_exact=True))
    assert [run_to_completion(keys.find_at(r, "a", is_exact=True))[0][1] for r in (4, 5, 7)] == [
        b"4",
        b"5",
        b"7",
    ]


def test_changes_after_a_compacted_index_fail_unless_none_were_missed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(keys_module, "HISTORY_CHANGES_MAX", 2)
    keys = filled("quiet", "busy", "busy", "busy", "busy")
    assert [c[0] for c in run_to_completion(keys.find_changes(3, "busy", is_exact=True))] == [4, 5]
    assert run_to_completion(keys.find_changes(1, "quiet", is_exact=True)) == []
    with pytest.raises(CompactedError) as failure:
        run_to_completion(keys.find_changes(1, "", is_exact=False))
    assert failure.value.floor == 3
    delete(keys, "quiet", 6)
    put(keys, "busy", 7)
    put(keys, "busy", 8)
    with pytest.raises(CompactedError):
        run_to_completion(keys.find_changes(1, "quiet", is_exact=True))


def test_changes_are_paginated_without_splitting_an_index(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(keys_module, "CHANGES_MAX", 2)
    keys = filled("a")
    keys.begin()
    for key in "bcd":
        keys.put(KvEntry(key, b"", create_index=2, modify_index=2))
    keys.commit()
    put(keys, "e", 3)
    assert [c[1] for c in run_to_completion(keys.find_changes(0, "", is_exact=False))] == [
        "a",
        "b",
        "c",
        "d",
    ]
    assert [c[1] for c in run_to_completion(keys.find_changes(2, "", is_exact=False))] == ["e"]


def test_undo_restores_the_previous_state() -> None:
    keys = filled("a", "b")
    put(keys, "c", 3, session="s")
    delete(keys, "b", 4)

    def state() -> tuple[object, ...]:
        return (
            all_entries(keys),
            keys.index,
            run_to_completion(keys.find_prefix_index("")),
            run_to_completion(keys.held_by("s")),
        )

    before = state()
    keys.begin()
    keys.put(KvEntry("b", b"x", session="s", modify_index=5))
    keys.put(KvEntry("b", b"y", modify_index=5))
    run_to_completion(keys.delete_below("", index=5))
    run_to_completion(keys.undo())
    assert state() == before


def test_entries_are_not_tracked_by_the_garbage_collector() -> None:
    keys = KeySpace()
    gc.collect()
    before = len(gc.get_objects())
    for number in range(5000):
        put(keys, f"k{number}", number + 1, b"v")
    gc.collect()
    assert len(gc.get_objects()) - before < 500


def test_history_is_limited_by_the_length_of_its_keys(monkeypatch):
    monkeypatch.setattr(keys_module, "HISTORY_BYTES_MAX", 25_000)
    keys = KeySpace()
    for index, letter in enumerate("abc", start=1):
        put(keys, letter * 10_000, index)
    assert [index for index, _, _ in keys.history()] == [2, 3]


@pytest.mark.parametrize("limit", ["TOMBSTONES_MAX", "TOMBSTONE_BYTES_MAX"])
def test_oldest_tombstones_are_reaped(monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(keys_module, limit, 2)
    keys = filled("a", "b", "c", "d")
    for index, key in enumerate("abc", start=5):
        delete(keys, key, index)
    assert (keys.deletions(), keys.forgotten_index) == ([("b", 6), ("c", 7)], 5)
    # Rewriting a key removes its tombstone, which frees a slot.
    put(keys, "b", 8)
    delete(keys, "d", 9)
    assert (keys.deletions(), keys.forgotten_index) == ([("c", 7), ("d", 9)], 5)
    delete(keys, "b", 10)
    assert (keys.deletions(), keys.forgotten_index) == ([("d", 9), ("b", 10)], 7)


def test_loaded_state_is_readable_and_history_can_be_reset() -> None:
    keys = KeySpace()
    rows = [KvEntry("a", b"2", modify_index=6), KvEntry("c", b"", session="s", modify_index=4)]
    keys.load(row[:] for row in rows)
    keys.load_deletions([("b", 5)])
    keys.load_history([(6, "a", KvEntry("a", b"1", modify_index=2)[:])])
    keys.finish_loading(index=6, floor=4, forgotten=0)
    assert (
        run_to_completion(keys.find_keys("")),
        run_to_completion(keys.held_by("s")),
        keys.index,
    ) == (
        ["a", "c"],
        ["c"],
        6,
    )
    assert run_to_completion(keys.find_at(5, "a", is_exact=True))[0][1] == b"1"
    assert run_to_completion(keys.find_prefix_index("")) == 6
    with pytest.raises(CompactedError):
        run_to_completion(keys.find_at(3, "", is_exact=False))
    keys.reset_history(index=9)
    assert (keys.index, keys.deletions(), keys.history()) == (9, [], [])
    with pytest.raises(CompactedError):
        run_to_completion(keys.find_at(6, "", is_exact=False))


@pytest.mark.parametrize("steps", range(7))
@pytest.mark.parametrize("bound", [3, 100])
@pytest.mark.parametrize("comes_last", [False, True])
def test_lazy_recursive_delete_is_equivalent_to_deleting_each_key(
    monkeypatch: pytest.MonkeyPatch, steps: int, bound: int, comes_last: bool
) -> None:
    monkeypatch.setattr(keys_module, "TOMBSTONES_MAX", bound)
    monkeypatch.setattr(keys_module, "HISTORY_CHANGES_MAX", bound)

    def without(is_dropped: bool) -> tuple[object, ...]:
        keys = filled("a", *(f"t/{number}" for number in range(5)), "u", "w")
        delete(keys, "w", 9)
        assert run_to_completion(keys.find_prefix_index("t")) == 6
        keys.begin()
        if comes_last:
            for key in ("t/1", "t/9", "v"):
                keys.put(KvEntry(key, b"new", 0, 0, "", 10, 10))
            keys.delete("a", index=10)
        if is_dropped:
            run_to_completion(keys.drop_below("t/", index=10))
        else:
            run_to_completion(keys.delete_below("t/", index=10))
        keys.commit()
        for _ in range(steps):
            keys.clean_up(lambda: True)
        indexes = [
            run_to_completion(keys.find_prefix_index(prefix))
            for prefix in ("", "a", "t", "t/", "t/1", "u")
        ]
        rows = [row for part in keys.walk().batches() for row in part]
        past = keys.history(), keys.history_floor, keys.deletions(), keys.forgotten_index
        return (
            len(keys),
            run_to_completion(keys.find_keys("")),
            keys.get("t/1"),
            rows,
            indexes,
            past,
        )

    assert without(is_dropped=True) == without(is_dropped=False)


@dataclass
class Walked:
    parts: Iterator[list[Row]]
    expected: dict[str, bytes]
    """The entries when the iterator was created."""
    found: list[tuple[str, bytes]] = field(default_factory=list)


class AgainstDictionary(RuleBasedStateMachine):
    """Compares the key space with a plain dictionary for every revision."""

    def __init__(self) -> None:
        super().__init__()
        self.keys, self.now = KeySpace(), 0
        self.model: dict[str, bytes] = {}
        self.pasts: list[dict[str, bytes]] = [{}]
        self.walks: list[Walked] = []

    def _step(self) -> None:
        self.pasts.append(dict(self.model))

    @rule(key=TEXTS, value=st.binary(max_size=3))
    def put(self, key: str, value: bytes) -> None:
        self.now += 1
        put(self.keys, key, self.now, value)
        self.model[key] = value
        self._step()

    @rule(prefix=TEXTS, is_undone=st.booleans())
    def delete_below(self, prefix: str, is_undone: bool) -> None:
        self.now += 1
        self.keys.begin()
        deleted = run_to_completion(self.keys.delete_below(prefix, index=self.now))
        assert deleted == sorted(key for key in self.model if key.startswith(prefix))
        if is_undone:
            run_to_completion(self.keys.undo())
        else:
            self.keys.commit()
            self.model = {k: v for k, v in self.model.items() if not k.startswith(prefix)}
        self._step()

    @rule(prefix=TEXTS, is_undone=st.booleans())
    def drop_below(self, prefix: str, is_undone: bool) -> None:
        self.now += 1
        self.keys.begin()
        run_to_completion(self.keys.drop_below(prefix, index=self.now))
        if is_undone:
            run_to_completion(self.keys.undo())
        else:
            self.keys.commit()
            self.model = {k: v for k, v in self.model.items() if not k.startswith(prefix)}
        self._step()

    @rule()
    def tidy_a_little(self) -> None:
        self.keys.clean_up(lambda: True)

    @rule(prefix=TEXTS)
    def begin_walk(self, prefix: str) -> None:
        expected = {k: v for k, v in self.model.items() if k.startswith(prefix)}
        self.walks.append(Walked(self.keys.walk(prefix).batches(), expected))

    @rule(prefix=TEXTS)
    def list_folders(self, prefix: str) -> None:
        names = sorted(key for key in self.model if key.startswith(prefix))
        ends = [name.find("/", len(prefix)) + 1 or len(name) for name in names]
        folders = [name[:end] for name, end in zip(names, ends, strict=True)]
        assert run_to_completion(self.keys.find_keys(prefix, "/")) == list(dict.fromkeys(folders))

    @rule(data=st.data())
    def advance_iterator(self, data: st.DataObject) -> None:
        if not self.walks:
            return
        walked = data.draw(st.sampled_from(self.walks))
        part = next(walked.parts, None)
        if part is None:
            assert walked.found == sorted(walked.expected.items())
            self.walks.remove(walked)
        else:
            walked.found += [(row[0], row[1]) for row in part]

    def teardown(self) -> None:
        for walked in self.walks:
            for part in walked.parts:
                walked.found += [(row[0], row[1]) for row in part]
            assert walked.found == sorted(walked.expected.items())

    @rule(prefix=TEXTS, data=st.data())
    def look_back(self, prefix: str, data: st.DataObject) -> None:
        revision = data.draw(st.integers(0, self.now))
        found = {
            row[0]: row[1]
            for row in run_to_completion(self.keys.find_at(revision, prefix, is_exact=False))
        }
        past = self.pasts[revision]
        assert found == {k: v for k, v in past.items() if k.startswith(prefix)}

    @rule(prefix=TEXTS, data=st.data())
    def follow(self, prefix: str, data: st.DataObject) -> None:
        after = data.draw(st.integers(0, self.now))
        changes = run_to_completion(self.keys.find_changes(after, prefix, is_exact=False))
        for index in range(after, self.now + 1):
            state = {k: v for k, v in self.pasts[after].items() if k.startswith(prefix)}
            for at, key, entry in changes:
                if at <= index:
                    state.pop(key, None)
                    state |= {} if entry is None else {key: entry.value}
            past = self.pasts[index]
            assert state == {k: v for k, v in past.items() if k.startswith(prefix)}

    @invariant()
    def agrees(self) -> None:
        assert [(e.key, e.value) for e in all_entries(self.keys)] == sorted(self.model.items())


@pytest.fixture(autouse=True)
def _short_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(iterator, "ENTRIES_PER_PART", 2)
    monkeypatch.setattr(iterator, "ENTRIES_AFTER_SKIP", 1)
    monkeypatch.setattr(keys_module, "KEYS_PER_STEP", 1)
    monkeypatch.setattr(keys_module, "DROPPED_MIN", 2)


TestAgainstDictionary = AgainstDictionary.TestCase
TestAgainstDictionary.settings = settings(max_examples=40, stateful_step_count=20, deadline=None)
