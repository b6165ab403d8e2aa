"""KV set, check-and-set, locks, sequential keys and deletes, following Consul's rules."""

import pytest

from svcmesh.store.state import (
    KvEntry,
)
from svcmesh.store.state.commands import (
    KvCas,
    KvDelete,
    KvDeleteCas,
    KvDeleteTree,
    KvLock,
    KvSequence,
    KvSet,
    KvUnlock,
)
from tests.svcmesh.store.state.logs import Log


def test_compare_and_set_writes_only_at_the_index_it_expects(log: Log) -> None:
    assert log.do(KvCas("k", b"", 0, 5)) is False
    assert log.do(KvCas("k", b"a", 0, 0)) is True
    assert log.do(KvCas("k", b"b", 0, 0)) is False
    assert log.do(KvCas("k", b"b", 0, 2)) is True
    assert log.entry("k") == KvEntry("k", b"b", create_index=2, modify_index=4)


def test_lock_has_one_holder_and_counts_acquisitions(log: Log) -> None:
    log.session("s")
    log.session("t")
    assert log.do(KvLock("k", b"", 0, "s")) is True
    assert log.do(KvLock("k", b"", 0, "t")) is False
    assert log.do(KvLock("k", b"", 0, "s")) is True
    assert (log.entry("k").session, log.entry("k").lock_index) == ("s", 1)
    assert log.do(KvUnlock("k", b"", 0, "t")) is False
    assert log.do(KvUnlock("k", b"", 0, "s")) is True
    assert log.do(KvLock("k", b"", 0, "t")) is True
    assert (log.entry("k").session, log.entry("k").lock_index) == ("t", 2)


def test_identical_write_does_not_change_the_index(log: Log) -> None:
    log.session()
    assert log.do(KvLock("k", b"v", 7, "s")) is True
    written = log.entry("k")
    assert log.do(KvLock("k", b"v", 7, "s")) is True
    assert log.do(KvCas("n", b"v", 7, 0)) is True
    assert log.do(KvCas("n", b"v", 7, 4)) is True
    assert log.txn(("set", "n", b"v", 7, 0, "")) == ([(log.entry("n"), False)], [])
    assert log.entry("k") == written
    assert log.entry("n").modify_index == 4
    assert log.store.keys.index == 4


@pytest.mark.parametrize(("value", "flags"), [(b"w", 7), (b"v", 8), (b"v", 7)])
def test_new_value_flags_or_lock_index_reset_changes_the_index(
    log: Log, value: bytes, flags: int
) -> None:
    log.session()
    log.do(KvLock("k", b"v", 7, "s"))
    log.do(KvSet("k", value, flags))
    assert log.entry("k").modify_index == 3


def test_unlock_without_a_session_is_rejected(log: Log) -> None:
    log.do(KvSet("k", b"v", 0))
    assert log.txn(("unlock", "k", b"w", 0, 0, "")) == ([], [(0, "missing session")])


def test_set_keeps_the_lock_holder_but_resets_the_lock_index(log: Log) -> None:
    log.session()
    log.do(KvLock("k", b"", 0, "s"))
    log.do(KvSet("k", b"x", 0))
    assert (log.entry("k").session, log.entry("k").lock_index) == ("s", 0)


def test_deletes(log: Log) -> None:
    for key in ("a/1", "a/2", "b"):
        log.do(KvSet(key, b"", 0))
    assert log.do(KvDeleteCas("b", 1)) is False
    assert log.do(KvDeleteCas("b", 3)) is True
    assert log.do(KvDeleteCas("b", 3)) is True
    assert log.do(KvDeleteTree("a/")) is True
    assert log.do(KvDelete("a/1")) is True
    assert len(log.store.keys) == 0


def test_sequential_keys_increase_and_skip_existing_keys(log: Log) -> None:
    log.do(KvSet("q-0000000001", b"by hand", 0))
    assert log.do(KvSequence("q-", b"", 0, "")) == "q-0000000000"
    assert log.do(KvSequence("q-", b"", 0, "")) == "q-0000000002"
    log.do(KvDeleteTree("q-"))
    assert log.do(KvSequence("q-", b"", 0, "")) == "q-0000000003"
