"""Encoding and decoding of state snapshots."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.errors import DecodeError
from svcmesh.lib.loop.steps import run_to_completion
from svcmesh.store.state.autopilot_component import AutopilotComponent
from svcmesh.store.state.commands import KvDelete, KvLock, KvSequence, KvSet
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.snapshot import PART_BYTES, ROWS_PER_PART, StateReader
from tests.svcmesh.store.state.listing import all_entries
from tests.svcmesh.store.state.logs import Log, restored, rich


def test_state_with_large_values_is_encoded_in_small_chunks(log: Log) -> None:
    value = bytes(PART_BYTES // 4)
    for number in range(20):
        log.do(KvSet(f"k{number % 10}", value, 0))
    parts = [*log.store.freeze()]
    assert max(map(len, parts)) < PART_BYTES * 3 // 2
    store = StoreState()
    store.restore(store.load(parts))
    assert b"".join(store.freeze()) == b"".join(parts)


def test_many_sessions_are_encoded_and_decoded_incrementally(log: Log) -> None:
    for number in range(3 * ROWS_PER_PART):
        log.session(f"{number:04}")
    parts, reader, read = [*log.store.freeze()], StateReader(), list[int]()
    for part in parts:
        assert [*reader.feed_untrusted(part)] == []
        read.append(len(reader.sessions))
    assert read == [ROWS_PER_PART, 2 * ROWS_PER_PART, 3 * ROWS_PER_PART]
    assert restored(b"".join(parts)).sessions.all() == log.store.sessions.all()


def test_snapshot_restores_the_state_as_of_its_creation(log: Log) -> None:
    log.do(KvSet("k", b"before", 0))
    revision = log.index
    parts = rich(log).store.freeze()
    log.do(KvSet("a-later", b"", 0))
    log.do(KvDelete("k"))
    state = b"".join(parts)
    copy = Log()
    copy.store = restored(state)
    assert b"".join(copy.store.freeze()) == state
    copy.index, copy.wall_ms = log.index, log.wall_ms
    assert run_to_completion(copy.store.keys.find_keys("")) == ["d", "k", "q0000000000"]
    assert (
        run_to_completion(copy.store.keys.find_at(revision, "k", is_exact=True))[0][1] == b"before"
    )
    assert copy.store.sessions.of_node("n")[0].id == "s"
    assert copy.do(KvLock("d", b"", 0, "s")) is False
    assert copy.do(KvSequence("q", b"", 0, "")) == "q0000000001"


def test_prefix_index_survives_a_restart(log: Log) -> None:
    log.do(KvSet("a/1", b"", 0))
    log.do(KvSet("a/2", b"", 0))
    log.do(KvDelete("a/2"))
    log.do(KvSet("b", b"", 0))
    again = restored(b"".join(log.store.freeze()))
    assert (
        run_to_completion(again.keys.find_prefix_index("a/"))
        == run_to_completion(log.store.keys.find_prefix_index("a/"))
        == 3
    )


def test_format_1_snapshot_is_read() -> None:
    head = msgpack.unpackb(next(rich(Log()).store.freeze()))
    del head["history_floor"], head["restoring"]
    head |= {"format": 1, "autopilot": {"min_quorum": 3}}
    state = msgpack.packb(head) + msgpack.packb([["k", b"v", 0, 0, "", 5, 6]])
    store = restored(state)
    assert [(e.key, e.value, e.modify_index) for e in all_entries(store.keys)] == [("k", b"v", 6)]
    assert store.part(AutopilotComponent).settings["min_quorum"] == 3


@given(st.binary(max_size=200))
def test_arbitrary_bytes_raise_decode_error(data: bytes) -> None:
    with pytest.raises(DecodeError):
        StoreState().load([data])


@given(st.data())
def test_corrupt_snapshot_is_either_loaded_completely_or_rejected(data: st.DataObject) -> None:
    state = bytearray(b"".join(rich(Log()).store.freeze()))
    place = data.draw(st.integers(0, len(state) - 1))
    state[place] = data.draw(st.integers(0, 255))
    try:
        store = restored(bytes(state))
    except DecodeError:
        return
    b"".join(store.freeze())


@given(st.data())
def test_snapshot_truncated_within_a_chunk_is_rejected(data: st.DataObject) -> None:
    parts = list(rich(Log()).store.freeze())
    ends = {sum(map(len, parts[:count])) for count in range(1, len(parts) + 1)}
    state = b"".join(parts)
    length = data.draw(st.integers(0, len(state)).filter(lambda at: at not in ends))
    with pytest.raises(DecodeError):
        StoreState().load([state[:length]])


def test_malformed_entries_are_rejected() -> None:
    head = msgpack.unpackb(next(StoreState().freeze()))
    for entry in ([1, b"", 0, 0, "", 1, 1], ["k", "text", 0, 0, "", 1, 1], ["k"]):
        with pytest.raises(DecodeError):
            StoreState().load([msgpack.packb(head) + msgpack.packb(["k", [entry]])])
