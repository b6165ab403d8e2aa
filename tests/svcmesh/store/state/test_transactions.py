"""KV transactions."""

from svcmesh.lib.loop.steps import run_to_completion
from svcmesh.store.state import (
    KvEntry,
    Topic,
)
from svcmesh.store.state.commands import KvDeleteTree, KvSet
from svcmesh.store.state.operations import KvOperation
from svcmesh.store.state.reads import Found, ReadTransaction
from tests.svcmesh.store.state.logs import Log, begin_query


def test_a_transaction_is_all_or_nothing(log: Log) -> None:
    log.do(KvSet("a", b"old", 0))
    results, problems = log.txn(
        ("set", "a", b"new", 0, 0, ""), ("get", "a", b"", 0, 0, ""), ("delete", "b", b"", 0, 0, "")
    )
    assert problems == []
    assert [(entry[1], with_value) for entry, with_value in results] == [
        (b"new", False),
        (b"new", True),
    ]
    results, problems = log.txn(
        ("set", "a", b"lost", 0, 0, ""),
        ("cas", "a", b"", 0, 1, ""),
        ("check-not-exists", "a", b"", 0, 0, ""),
    )
    assert [number for number, _ in problems] == [1, 2]
    assert log.entry("a") == KvEntry("a", b"new", create_index=1, modify_index=2)


def test_read_transaction_sees_all_trees_at_one_point_in_time(log: Log) -> None:
    for number in range(1200):
        log.do(KvSet(f"t/{number:04}", b"old", 0))
    trees = [KvOperation("get-tree", prefix, b"", 0, 0, "") for prefix in ("t/", "")]
    steps = begin_query(log.store, ReadTransaction(trees))
    assert not isinstance(steps, Found)
    next(steps)
    log.do(KvSet("t/1199", b"new", 0))
    log.do(KvDeleteTree("t/0"))
    found = run_to_completion(steps)
    assert found.index == 1200
    assert [row[1] for row, _ in found.value[0]] == [b"old"] * 2400


def test_final_delete_tree_is_atomic_with_the_rest_of_the_transaction(log: Log) -> None:
    for number in range(2000):
        log.do(KvSet(f"old/{number:04}", b"", 0))
    woken: list[str] = []
    for topic in (Topic("key", "new"), Topic("key", "old/0007"), Topic("prefix", "old/")):
        log.store.watch([topic], lambda name=topic.name: woken.append(name))
    log.txn(("set", "new", b"1", 0, 0, ""), ("delete-tree", "old/", b"", 0, 0, ""))
    assert run_to_completion(log.store.keys.find_keys("")) == ["new"]
    assert sorted(woken) == ["new", "old/", "old/0007"]
    assert not log.store.is_cleaned_up
