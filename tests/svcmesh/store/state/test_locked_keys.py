"""Listing the locked keys under a prefix."""

from svcmesh.lib.loop.steps import run_to_completion
from svcmesh.store.state.keys import KeySpace
from tests.svcmesh.store.state.helpers import put


def test_only_locked_keys_under_the_prefix_are_listed_in_order_without_values() -> None:
    keys = KeySpace()
    holders = {"a/2": "s1", "a/1": "s2", "a/free": "", "b/1": "s1"}
    for index, (key, session) in enumerate(holders.items(), start=1):
        put(keys, key, index, b"value", session)
    rows = run_to_completion(keys.find_locked("a/"))
    assert [row[:2] for row in rows] == [("a/1", b""), ("a/2", b"")]
