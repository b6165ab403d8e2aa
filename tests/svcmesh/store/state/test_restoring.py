"""Restoring a snapshot through the Raft log."""

import msgpack

from svcmesh.lib.loop.steps import run_to_completion
from svcmesh.store.state import Topic, encode_command
from svcmesh.store.state.commands import KvCas, KvLock, KvSet, RestoreBegin, RestoreEnd, RestorePart
from svcmesh.store.state.machine import RESTORE_IDLE_MS, StoreState
from svcmesh.store.state.reads import SessionList
from tests.svcmesh.store.state.logs import Log, far, fired, restore_above, restored, rich, run_query


def test_restore_replaces_the_state_and_wakes_all_watchers(log: Log) -> None:
    state = b"".join(rich(Log()).store.freeze())
    log.do(KvSet("old", b"", 0))
    seen = fired(log, Topic("key", "old"), Topic("prefix", "k"))
    log.do(RestoreBegin("r"))
    log.do(RestorePart("r", state[:50]))
    assert log.answer(RestorePart("other", b""))[0] == "error"
    log.do(RestorePart("r", state[50:]))
    log.do(RestoreEnd("r"))
    assert run_to_completion(log.store.keys.find_keys("")) == ["d", "k", "q0000000000"]
    assert log.store.keys.index == log.index
    assert sorted(seen) == [Topic("key", "old"), Topic("prefix", "k")]


def test_indexes_continue_above_those_of_a_restored_snapshot(log: Log) -> None:
    assert restore_above(log, b"".join(far(Log()).store.freeze()))[0] == "ok"
    assert log.entry("k").modify_index == 1000
    assert run_query(log.store, SessionList()).index == 1001
    log.do(KvSet("k", b"after", 0))
    assert log.do(KvCas("k", b"by who read it before", 0, 1000)) is False
    assert log.entry("k").modify_index == 1002
    log.session()
    assert [session.create_index for session in log.store.sessions.all()] == [1004]


def test_indexes_do_not_jump_when_the_snapshot_has_lower_indexes(log: Log) -> None:
    state = b"".join(rich(Log()).store.freeze())
    far(log)
    assert restore_above(log, state)[0] == "ok"
    log.do(KvSet("k", b"after", 0))
    assert log.entry("k").modify_index == log.index == 1004


def test_server_started_from_a_snapshot_uses_the_same_index_offset(log: Log) -> None:
    restore_above(log, b"".join(far(Log()).store.freeze()))
    other = Log()
    other.store, other.index = restored(b"".join(log.store.freeze())), log.index
    for each in (log, other):
        each.do(KvSet("new", b"", 0))
    assert other.entry("new") == log.entry("new")
    assert b"".join(other.store.freeze()) == b"".join(log.store.freeze())


def test_indexes_continue_above_a_key_whose_index_exceeds_the_header(log: Log) -> None:
    """Earlier releases produced such snapshots after a restore."""
    store = StoreState()
    store.apply(1, encode_command(RestoreBegin("r"), wall_ms=0))
    state = b"".join(far(Log()).store.freeze())
    store.apply(2, encode_command(RestorePart("r", state), wall_ms=0))
    store.apply(3, encode_command(RestoreEnd("r"), wall_ms=0))
    restore_above(log, b"".join(store.freeze()))
    log.do(KvSet("k", b"after", 0))
    assert log.entry("k").modify_index == 1002


def test_snapshot_with_an_excessive_index_is_rejected(log: Log) -> None:
    store = StoreState()
    store.apply(2**63, encode_command(KvSet("k", b"", 0), wall_ms=0))
    assert restore_above(log, b"".join(store.freeze())) == [
        "error",
        "snapshot: index 9223372036854775808 is too large",
    ]
    assert log.store.keys.get("k") is None


def test_server_started_during_a_restore_completes_it_identically(log: Log) -> None:
    state = b"".join(rich(Log()).store.freeze())
    log.do(RestoreBegin("r"))
    log.do(RestorePart("r", state[:50]))
    other = Log()
    other.store = restored(b"".join(log.store.freeze()))
    other.index, other.wall_ms = log.index, log.wall_ms
    for each in (log, other):
        each.do(RestorePart("r", state[50:]))
        each.do(RestoreEnd("r"))
    assert b"".join(other.store.freeze()) == b"".join(log.store.freeze())
    assert len(other.store.keys) == 3


def test_malformed_or_truncated_restore_changes_nothing(log: Log) -> None:
    state = b"".join(rich(Log()).store.freeze())
    log.do(KvSet("old", b"", 0))
    for chunk, rejected in (
        (state[:-1], RestoreEnd),
        (b"\xc1", RestorePart),
    ):
        log.do(RestoreBegin("r"))
        if rejected is RestorePart:
            assert log.answer(RestorePart("r", chunk))[0] == "error"
        else:
            log.do(RestorePart("r", chunk))
        assert log.answer(RestoreEnd("r"))[0] == "error"
        assert run_to_completion(log.store.keys.find_keys("")) == ["old"]


def test_idle_restore_is_abandoned(log: Log) -> None:
    log.do(RestoreBegin("r"))
    log.wall_ms += RESTORE_IDLE_MS + 1
    assert log.answer(RestorePart("r", b""))[0] == "error"


def test_replaced_keys_are_freed_incrementally(log: Log) -> None:
    log.do(KvSet("k", b"", 0))
    log.store.restore(log.store.load(log.store.freeze()))
    steps = 0
    while not log.store.is_cleaned_up:
        log.store.clean_up(lambda: True)
        steps += 1
    assert steps > 1


def test_restore_applies_changes_appended_to_the_snapshot(log: Log) -> None:
    for key in "abc":
        log.do(KvSet(key, b"", 0))
    log.session("s")
    log.do(KvLock("a", b"", 0, "s"))
    parts = [*log.store.freeze()]
    head = {**msgpack.unpackb(parts[0]), "sessions": [], "index": 50}
    later = [
        msgpack.packb(["l", [["a", b"free", 0, 1, "", 1, 40], ["d", b"new", 0, 0, "", 41, 41]]]),
        msgpack.packb(["g", ["b", "never there"]]),
        msgpack.packb(["m", head]),
    ]
    assert restore_above(log, b"".join([*parts, *later]))[0] == "ok"
    assert run_to_completion(log.store.keys.find_keys("")) == ["a", "c", "d"]
    assert log.entry("a").modify_index == 40
    assert run_to_completion(log.store.keys.held_by("s")) == []
    assert log.store.sessions.all() == []
    assert log.store.index == 51
