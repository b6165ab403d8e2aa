"""The authoritative store during a cutover from Consul and during a rollback."""

import msgpack
import pytest

from svcmesh.store.state.commands import (
    CutoverClose,
    CutoverSet,
    KvSet,
    RestoreBegin,
    RestoreMoved,
    RestorePart,
)
from svcmesh.store.state.component import CUTOVER
from svcmesh.store.state.cutover_component import CLOSED, CutoverComponent
from svcmesh.store.state.machine import StoreState
from tests.svcmesh.store.state.logs import Log, far, restore_above, restored


def cutover_state(store: StoreState) -> list[object]:
    part = store.part(CutoverComponent)
    return [part.version, part.phase]


def moving(log: Log) -> Log:
    """Start a cutover and upload a snapshot with one key, without committing it."""
    state = b"".join(far(Log()).store.freeze())
    log.do(CutoverSet(0, "moving"))
    log.do(RestoreBegin("r"))
    log.do(RestorePart("r", state))
    return log


def test_store_becomes_authoritative_atomically_with_the_import(log: Log) -> None:
    seen: list[object] = []
    moving(log).store.watch((CUTOVER,), lambda: seen.append(log.store.keys.get("k")))
    assert log.do(RestoreMoved("r", 1)) == 2
    assert cutover_state(log.store) == [2, "svcmesh"]
    assert log.entry("k").modify_index == 1000
    assert seen == [log.entry("k")]


def test_aborted_cutover_attempt_cannot_complete(log: Log) -> None:
    moving(log).do(CutoverSet(1, "consul"))
    assert log.answer(RestoreMoved("r", 1))[0] == "error"
    log.do(CutoverSet(2, "moving"))
    assert log.answer(RestoreMoved("r", 1))[0] == "error"
    assert log.store.keys.get("k") is None


def test_restoring_a_snapshot_does_not_change_the_cutover_phase(log: Log) -> None:
    moving(log).do(RestoreMoved("r", 1))
    restore_above(log, b"".join(moving(Log()).store.freeze()))
    assert cutover_state(log.store) == [2, "svcmesh"]
    assert cutover_state(restored(b"".join(log.store.freeze())))[0] == 2


def returning(log: Log) -> Log:
    """Complete a cutover and start a rollback."""
    moving(log).do(RestoreMoved("r", 1))
    log.do(CutoverSet(2, "returning"))
    return log


def test_store_accepts_writes_during_rollback_until_it_is_closed(log: Log) -> None:
    returning(log).do(KvSet("last", b"", 0))
    assert log.answer(CutoverSet(3, "returned"))[0] == "error"
    log.do(CutoverClose(3))
    assert log.answer(KvSet("late", b"", 0)) == ["error", CLOSED]
    log.do(CutoverSet(3, "returned"))
    assert log.answer(KvSet("late", b"", 0)) == ["error", CLOSED]
    assert restored(b"".join(log.store.freeze())).part(CutoverComponent).is_closed
    assert log.store.keys.get("late") is None


def test_aborting_a_rollback_reopens_the_store(log: Log) -> None:
    returning(log).do(CutoverClose(3))
    log.do(CutoverSet(3, "svcmesh"))
    log.do(KvSet("next", b"", 0))
    assert log.answer(CutoverClose(4))[0] == "error"


@pytest.mark.parametrize("is_moved", [False, True])
def test_operator_can_force_a_return_to_the_consul_store(log: Log, is_moved: bool) -> None:
    moving(log)
    if is_moved:
        log.do(RestoreMoved("r", 1))
    version = 2 if is_moved else 1
    log.do(CutoverSet(version, "forced"))
    assert cutover_state(log.store) == [version + 1, "returned" if is_moved else "consul"]
    assert log.store.part(CutoverComponent).is_closed is is_moved


def test_rolled_back_store_can_become_authoritative_again(log: Log) -> None:
    returning(log).do(CutoverClose(3))
    log.do(CutoverSet(3, "returned"))
    log.do(CutoverSet(4, "svcmesh"))
    log.do(KvSet("next", b"", 0))
    assert log.entry("k").modify_index == 1000


def test_aborting_a_second_cutover_leaves_the_store_closed(log: Log) -> None:
    returning(log).do(CutoverClose(3))
    log.do(CutoverSet(3, "returned"))
    log.do(CutoverSet(4, "moving"))
    log.do(CutoverSet(5, "consul"))
    assert cutover_state(log.store) == [6, "returned"]
    assert log.answer(KvSet("late", b"", 0)) == ["error", CLOSED]


def test_consul_only_records_survive_later_restores(log: Log) -> None:
    parts = [*far(Log()).store.freeze()]
    head = {**msgpack.unpackb(parts[0]), "left-at-consul": b"intentions"}
    log.do(CutoverSet(0, "moving"))
    log.do(RestoreBegin("r"))
    log.do(RestorePart("r", b"".join([msgpack.packb(head), *parts[1:]])))
    log.do(RestoreMoved("r", 1))
    restore_above(log, b"".join(far(Log()).store.freeze()))
    assert log.store.part(CutoverComponent).left == b"intentions"
    assert restored(b"".join(log.store.freeze())).part(CutoverComponent).left == b"intentions"
