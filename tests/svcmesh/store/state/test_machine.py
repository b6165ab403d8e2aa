"""Every command gets a response, large ones run in steps, and rejected ones change nothing."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.store.state import VALUE_BYTES_MAX, encode_command
from svcmesh.store.state.commands import (
    AnyCommand,
    KvLock,
    KvSequence,
    KvSet,
    RestoreEnd,
    SessionDestroy,
    Transaction,
)
from svcmesh.store.state.entries import COMMANDS
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.operations import KvOperation
from tests.svcmesh.store.state.listing import all_entries
from tests.svcmesh.store.state.logs import Log, lines_run, restored


@pytest.mark.parametrize(
    "command",
    [
        KvLock("k", b"", 0, "nobody"),
        KvSequence("k", b"", 0, "nobody"),
        KvSet("k", bytes(VALUE_BYTES_MAX + 1), 0),
        RestoreEnd("none"),
    ],
)
def test_rejected_command_changes_nothing(log: Log, command: AnyCommand) -> None:
    log.do(KvSet("k", b"old", 0))
    before = (all_entries(log.store.keys), log.store.keys.index)
    assert log.answer(command)[0] == "error"
    assert (all_entries(log.store.keys), log.store.keys.index) == before


def test_malformed_command_bytes_are_rejected() -> None:
    store = StoreState()
    nested = b"\x93\xa3txn\x00" + b"\x91" * 100_000 + b"\xc0"
    for data in (b"", b"\xc1", msgpack.packb(["new.kind", 0, []]), msgpack.packb(7), nested):
        assert store.apply(1, data)[0] == "error"


ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers(0, 9) | st.text(max_size=3) | st.binary(max_size=3),
    lambda inner: st.lists(inner, max_size=10) | st.dictionaries(st.text(max_size=3), inner),
    max_leaves=12,
)


@given(st.sampled_from(sorted(COMMANDS)), ANYTHING)
def test_arbitrary_body_gets_a_response_and_leaves_a_restorable_state(
    kind: str, body: object
) -> None:
    store = StoreState()
    entry = msgpack.packb([kind, 1, body])
    assert store.apply(1, entry)[0] in ("ok", "error")
    restored(b"".join(store.freeze()))


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        SessionDestroy("s", True),
        SessionDestroy("d", True),
        Transaction(
            [
                KvOperation("delete-tree", "", b"", 0, 0, ""),
                KvOperation("set", "s/7", b"new", 0, 0, ""),
            ]
        ),
        Transaction(
            [
                KvOperation("delete-tree", "", b"", 0, 0, ""),
                KvOperation("get", "nothing", b"", 0, 0, ""),
            ]
        ),
    ],
)
def test_a_command_on_thousands_of_keys_is_applied_in_short_steps(
    log: Log, command: AnyCommand
) -> None:
    log.session("s")
    log.session("d", behavior="delete")
    for number in range(3000):
        log.do(KvLock(f"s/{number}", b"v", 0, "s"))
        log.do(KvLock(f"d/{number}", b"v", 0, "d"))
    steps = log.store.begin(log.index + 1, encode_command(command, wall_ms=log.wall_ms))
    assert max(lines_run(lambda: next(steps)) for _ in range(14)) < 200 * 100
