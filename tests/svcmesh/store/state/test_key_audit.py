"""The time and token of recent KV changes, which are stored with the state."""

import pytest

from svcmesh.store.state import CommandKind, StoreState, encode_command, key_audit
from svcmesh.store.state.cluster_version import LARGE_VALUES, LATEST, new_in, refusal
from svcmesh.store.state.keys import DROPPED_MIN
from svcmesh.store.state.queries import QUERIES
from svcmesh.store.state.steps import at_once


def change(
    store: StoreState, kind: CommandKind, *body: object, accessor: str | None = "ci"
) -> None:
    index = store.index + 1
    command = encode_command(kind, list(body), wall_ms=1000 * index, accessor=accessor)
    assert store.apply(index, command)[0] == "ok"


def test_the_present_value_and_each_one_before_have_their_own_mark() -> None:
    store = StoreState()
    change(store, CommandKind.SET, "k", b"1", 0)
    change(store, CommandKind.SET, "k", b"2", 0, accessor="ann")
    change(store, CommandKind.DELETE_TREE, "", accessor="")
    assert [store.marks.find("k", index) for index in (1, 2, 3)] == [
        (1000, "ci"), (2000, "ann"), (3000, ""),
    ]  # fmt: skip


def test_what_an_older_leader_wrote_has_none() -> None:
    store = StoreState()
    change(store, CommandKind.SET, "k", b"1", 0, accessor=None)
    assert store.marks.find("k", 1) == (0, "")


def test_marks_are_in_snapshots_which_older_servers_are_not_given() -> None:
    store, other = StoreState(), StoreState()
    change(store, CommandKind.SET, "k", b"1", 0)
    frozen = b"".join(store.freeze())
    other.restore(other.load([frozen]))
    assert other.marks.find("k", 1) == (1000, "ci")
    new = new_in(CommandKind.RESTORE_PART, ["id", frozen])
    why = refusal(new, level=LARGE_VALUES, reads={"s1": LATEST, "s2": LARGE_VALUES})
    assert why == (
        "a snapshot with key modification times: not every server can read that yet. Upgrade s2"
    )


def news(store: StoreState, since_ms: int) -> list[tuple[object, ...]]:
    found = QUERIES["kv.news"].find(store, since_ms).value
    assert all(changed_ms == 1000 * index for _, _, changed_ms, _, index in found)
    return [(key, what, index, accessor) for key, what, _, accessor, index in found]


def test_each_key_is_news_once_however_often_it_was_changed() -> None:
    store = StoreState()
    for value, key in enumerate(("old", "gone", "old", "new", "new", "new")):
        change(store, CommandKind.SET, key, b"%d" % value, 0)
    change(store, CommandKind.DELETE, "gone", accessor="ann")
    assert news(store, 3000) == [
        ("gone", "deleted", 7, "ann"), ("new", "created", 6, "ci"), ("old", "changed", 3, "ci"),
    ]  # fmt: skip
    assert news(store, 7001) == []


def test_what_changes_while_news_is_gathered_comes_after_its_index() -> None:
    store = StoreState()
    for key in ("a", "b"):
        change(store, CommandKind.SET, key, b"1", 0)
    steps = QUERIES["kv.news"].begin(store, 0)
    next(steps)
    change(store, CommandKind.SET, "c", b"1", 0)
    assert at_once(steps).index == 2


def test_keys_that_went_with_a_large_folder_are_news_too() -> None:
    store = StoreState()
    for number in range(DROPPED_MIN):
        change(store, CommandKind.SET, f"a/{number}", b"", 0)
    change(store, CommandKind.DELETE_TREE, "a/")
    found = news(store, 1000 * store.index)
    assert len(found) == DROPPED_MIN
    assert {what for _, what, *_ in found} == {"deleted"}


def test_the_latest_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_audit, "KEYS_MAX", 2)
    monkeypatch.setattr(key_audit, "REVISIONS_MAX", 1)
    store = StoreState()
    for key, value in (("quiet", b""), ("a", b""), ("b", b"1"), ("b", b"2")):
        change(store, CommandKind.SET, key, value, 0)
    assert [store.marks.find(*each)[0] for each in (("quiet", 1), ("a", 2), ("b", 4))] == [
        0, 2000, 4000,
    ]  # fmt: skip


def test_who_follows_the_history_of_a_key_that_is_gone_hears_of_no_other() -> None:
    store = StoreState()
    change(store, CommandKind.SET, "gone", b"1", 0)
    change(store, CommandKind.DELETE, "gone")
    change(store, CommandKind.SET, "other", b"1", 0)
    assert QUERIES["kv.revisions"].find(store, "gone").index == 2
