"""Sessions, and what happens to their locks when they are destroyed."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.store.state import (
    CommandKind,
    Session,
)
from svcmesh.store.state.sessions import SessionTable
from tests.svcmesh.store.state.logs import DELAY_MS, Log, lines_run, restored


@pytest.mark.parametrize(("behavior", "left"), [("release", [""]), ("delete", [])])
def test_an_ended_session_lets_go_and_its_keys_wait(
    log: Log, behavior: str, left: list[str]
) -> None:
    log.session("s", behavior=behavior)
    log.session("t")
    log.do(CommandKind.LOCK, "k", b"v", 0, "s")
    assert log.do(CommandKind.SESSION_DESTROY, "s", True) is True
    assert [entry.session for entry in log.store.keys.below("")] == left
    assert log.do(CommandKind.LOCK, "k", b"", 0, "t") is False
    log.wall_ms += DELAY_MS
    assert log.do(CommandKind.LOCK, "k", b"", 0, "t") is True
    assert log.do(CommandKind.SESSION_DESTROY, "s", True) is False


def test_a_key_that_waits_is_refused_without_a_look_at_the_session(log: Log) -> None:
    log.session("s")
    log.do(CommandKind.LOCK, "k", b"v", 0, "s")
    log.do(CommandKind.SESSION_DESTROY, "s", True)
    assert log.do(CommandKind.LOCK, "k", b"", 0, "s") is False
    log.wall_ms += DELAY_MS
    assert log.answer(CommandKind.LOCK, "k", b"", 0, "s") == ["error", 'invalid session "s"']


def test_a_session_keeps_its_older_checks_over_a_snapshot(log: Log) -> None:
    new = Session("s", "", "n", ("a",), (("b", ""),), 0, "release", "", older_checks=("c",))
    log.do(CommandKind.SESSION_CREATE, *new.pack())
    (kept,) = restored(b"".join(log.store.freeze())).sessions.all()
    assert (kept.older_checks, kept.check_ids) == (("c",), ("a", "c", "b"))


def test_older_checks_that_are_no_names_are_refused(log: Log) -> None:
    new = Session("s", "", "n", (), (), 0, "release", "").pack()
    assert log.answer(CommandKind.SESSION_CREATE, *new, [1])[0] == "error"
    assert log.answer(CommandKind.SESSION_CREATE, *new, "c")[0] == "error"


def test_a_session_that_leaves_delays_nobody(log: Log) -> None:
    log.session("s")
    log.session("t")
    log.do(CommandKind.LOCK, "k", b"", 0, "s")
    log.do(CommandKind.SESSION_DESTROY, "s", False)
    assert log.do(CommandKind.LOCK, "k", b"", 0, "t") is True


def test_a_session_with_thousands_of_locks_ends_in_little_time(log: Log) -> None:
    log.session()
    for number in range(3000):
        log.do(CommandKind.LOCK, f"k{number:04}", b"v", 0, "s")
    # Scanning all other delays for each lock would cost thousands of lines per lock.
    assert lines_run(lambda: log.do(CommandKind.SESSION_DESTROY, "s", True)) < 3000 * 100
    assert {log.entry(f"k{number:04}").session for number in range(3000)} == {""}
    assert log.store.sessions.is_delayed("k0000", wall_ms=log.wall_ms)


@given(
    st.dictionaries(st.sampled_from("abcd"), st.integers(0, 9)),
    st.lists(st.sampled_from("abcd"), min_size=1, unique=True),
    st.integers(0, 9),
    st.integers(0, 9),
)
def test_keys_are_delayed_together_as_one_after_the_other(
    before: dict[str, int], keys: list[str], until_ms: int, wall_ms: int
) -> None:
    together, singly = SessionTable(), SessionTable()
    for table, steps in ((together, [keys]), (singly, [[key] for key in keys])):
        table.restore([], before, index=1)
        for step in steps:
            table.delay(step, until_ms=until_ms, wall_ms=wall_ms)
    # Servers of release 0.1.0 delay one key at a time, and must reach the same state.
    assert together.delays() == singly.delays()
