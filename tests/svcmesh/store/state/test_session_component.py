"""Sessions, and what happens to their locks when they are destroyed."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.store.state import (
    Session,
)
from svcmesh.store.state.commands import KvLock, SessionCreate, SessionDestroy
from svcmesh.store.state.sessions import SessionTable
from tests.svcmesh.store.state.listing import all_entries
from tests.svcmesh.store.state.logs import DELAY_MS, Log, lines_run, restored


@pytest.mark.parametrize(("behavior", "left"), [("release", [""]), ("delete", [])])
def test_destroyed_session_frees_its_keys_after_the_lock_delay(
    log: Log, behavior: str, left: list[str]
) -> None:
    log.session("s", behavior=behavior)
    log.session("t")
    log.do(KvLock("k", b"v", 0, "s"))
    assert log.do(SessionDestroy("s", True)) is True
    assert [entry.session for entry in all_entries(log.store.keys)] == left
    assert log.do(KvLock("k", b"", 0, "t")) is False
    log.wall_ms += DELAY_MS
    assert log.do(KvLock("k", b"", 0, "t")) is True
    assert log.do(SessionDestroy("s", True)) is False


def test_lock_delay_is_checked_before_the_session_is_validated(log: Log) -> None:
    log.session("s")
    log.do(KvLock("k", b"v", 0, "s"))
    log.do(SessionDestroy("s", True))
    assert log.do(KvLock("k", b"", 0, "s")) is False
    log.wall_ms += DELAY_MS
    assert log.answer(KvLock("k", b"", 0, "s")) == ["error", 'invalid session "s"']


def test_legacy_checks_survive_a_snapshot(log: Log) -> None:
    new = Session("s", "", "n", ("a",), (("b", ""),), 0, "release", "", older_checks=("c",))
    log.do(SessionCreate(new))
    (session,) = restored(b"".join(log.store.freeze())).sessions.all()
    assert (session.older_checks, session.check_ids) == (("c",), ("a", "c", "b"))


def test_malformed_legacy_checks_are_rejected(log: Log) -> None:
    new = Session("s", "", "n", (), (), 0, "release", "").pack()
    assert log.answer(SessionCreate(Session(*new, [1])))[0] == "error"
    assert log.answer(SessionCreate(Session(*new, "c")))[0] == "error"


def test_destroy_without_lock_delay_frees_keys_immediately(log: Log) -> None:
    log.session("s")
    log.session("t")
    log.do(KvLock("k", b"", 0, "s"))
    log.do(SessionDestroy("s", False))
    assert log.do(KvLock("k", b"", 0, "t")) is True


def test_destroying_a_session_with_thousands_of_locks_is_cheap(log: Log) -> None:
    log.session()
    for number in range(3000):
        log.do(KvLock(f"k{number:04}", b"v", 0, "s"))
    # Scanning all other delays for each lock would cost thousands of lines per lock.
    assert lines_run(lambda: log.do(SessionDestroy("s", True))) < 3000 * 100
    assert {log.entry(f"k{number:04}").session for number in range(3000)} == {""}
    assert log.store.sessions.is_delayed("k0000", wall_ms=log.wall_ms)


@given(
    st.dictionaries(st.sampled_from("abcd"), st.integers(0, 9)),
    st.lists(st.sampled_from("abcd"), min_size=1, unique=True),
    st.integers(0, 9),
    st.integers(0, 9),
)
def test_delaying_keys_together_equals_delaying_them_one_by_one(
    before: dict[str, int], keys: list[str], until_ms: int, wall_ms: int
) -> None:
    together, singly = SessionTable(), SessionTable()
    for table, steps in ((together, [keys]), (singly, [[key] for key in keys])):
        table.restore([], before, index=1)
        for step in steps:
            table.delay(step, until_ms=until_ms, wall_ms=wall_ms)
    # Servers of release 0.1.0 delay one key at a time, and must reach the same state.
    assert together.delays() == singly.delays()
