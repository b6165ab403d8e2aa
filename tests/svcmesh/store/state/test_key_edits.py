"""The query for the old and new values of keys."""

import pytest

from svcmesh.store.state import Session, encode_command, keys
from svcmesh.store.state.commands import AnyCommand, KvDelete, KvLock, KvSet, SessionCreate
from svcmesh.store.state.key_edits import EDITS_PER_KEY_MAX
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.reads import KvEdits
from tests.svcmesh.store.state.logs import run_query


def apply(state: StoreState, command: AnyCommand) -> None:
    """Apply a command at a time in milliseconds that equals its index."""
    index = state.index + 1
    assert state.apply(index, encode_command(command, wall_ms=index, accessor="ci"))[0] == "ok"


def put(state: StoreState, key: str, *values: bytes) -> None:
    for value in values:
        apply(state, KvSet(key, value, 0))


def edits(state: StoreState, terms: str, since_ms: int = 0, until_ms: int = 999) -> list[object]:
    found = run_query(state, KvEdits(since_ms, until_ms, terms)).value
    return [(edit.key, edit.kind, edit.old, edit.new) for edit in found]


def test_keys_match_by_path_segment_or_full_name_within_the_period() -> None:
    state = StoreState()
    put(state, "config/Web/pool", b"10", b"20\n", b"20\n")
    apply(state, KvDelete("config/Web/pool"))
    put(state, "config/webshop/pool", b"1")
    assert edits(state, "web") == [
        ("config/Web/pool", "deleted", "20", ""),
        ("config/Web/pool", "changed", "10", "20"),
        ("config/Web/pool", "created", "", "10"),
    ]
    assert edits(state, "config/web/pool", 2, 3) == [("config/Web/pool", "changed", "10", "20")]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("web/db-password", b"b"),
        ("web/API_KEY", b"b"),
        ("secrets/web/a", b"b"),
        ("web/url", b"pg://app:hunter2@db"),
        ("web/long", b"x" * 41),
        ("web/lines", b"a\nb"),
        ("web/binary", b"\xff"),
    ],
)
def test_secret_long_or_binary_values_are_not_returned(key: str, value: bytes) -> None:
    state = StoreState()
    put(state, key, b"a", value)
    assert edits(state, "web", 2) == [(key, "changed", "", "")]


def test_locks_and_counters_are_omitted() -> None:
    state = StoreState()
    apply(state, SessionCreate(Session("s", "", "n1", [], [], 0, "release", "", 0, 0)))
    put(state, "web/leader", b"")
    apply(state, KvLock("web/leader", b"n1", 0, "s"))
    apply(state, KvDelete("web/leader"))
    put(state, "web/count", *(b"%d" % number for number in range(EDITS_PER_KEY_MAX + 1)))
    assert edits(state, "web") == []


def test_change_is_reported_without_values_after_it_left_the_history(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(keys, "HISTORY_CHANGES_MAX", 3)
    state = StoreState()
    put(state, "web/pool", b"1", b"2")
    put(state, "other", b"1", b"2", b"3")
    assert edits(state, "web") == [("web/pool", "changed", "", "")]
