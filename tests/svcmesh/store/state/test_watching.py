"""The watches that commands fire."""

from svcmesh.store.state import (
    SESSIONS,
    Topic,
)
from svcmesh.store.state.commands import KvCas, KvDelete, KvLock, KvSet, SessionDestroy
from tests.svcmesh.store.state.logs import Log, fired


def test_matching_watches_fire_once(log: Log) -> None:
    key, prefix, other = Topic("key", "a/b"), Topic("prefix", "a/"), Topic("prefix", "c")
    seen = fired(log, key, prefix, other, Topic("prefix", ""))
    log.do(KvSet("a/b", b"", 0))
    log.do(KvSet("a/b", b"x", 0))
    assert sorted(seen) == [key, Topic("prefix", ""), prefix]


def test_commands_that_change_nothing_fire_no_watches(log: Log) -> None:
    log.do(KvSet("a", b"", 0))
    seen = fired(log, Topic("key", "a"), Topic("prefix", ""), SESSIONS)
    log.do(KvSet("a", b"", 0))
    log.do(KvCas("a", b"", 0, 1))
    log.do(KvCas("a", b"", 0, 77))
    log.do(KvDelete("none"))
    log.txn(("set", "a", b"", 0, 0, ""), ("get", "none", b"", 0, 0, ""))
    log.answer(KvLock("a", b"", 0, "nobody"))
    assert seen == []


def test_destroying_a_session_fires_watches_on_it_and_its_keys(log: Log) -> None:
    log.session()
    log.do(KvLock("k", b"", 0, "s"))
    seen = fired(log, Topic("key", "k"), SESSIONS, Topic("session", "s"), Topic("session", "t"))
    log.do(SessionDestroy("s", False))
    assert sorted(seen) == [Topic("key", "k"), Topic("session", "s"), SESSIONS]
