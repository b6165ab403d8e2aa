"""Every command gets a response, large ones run in steps, and rejected ones change nothing."""

from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.store.state import VALUE_BYTES_MAX, CommandKind, encode_command
from svcmesh.store.state.machine import StoreState
from tests.svcmesh.store.state.logs import Log, lines_run, restored


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        (CommandKind.LOCK, ("k", b"", 0, "nobody")),
        (CommandKind.SEQUENCE, ("k", b"", 0, "nobody")),
        (CommandKind.SET, ("k", bytes(VALUE_BYTES_MAX + 1), 0)),
        (CommandKind.SET, ("k",)),
        (CommandKind.RESTORE_END, ("none",)),
    ],
)
def test_rejected_command_changes_nothing(
    log: Log, kind: CommandKind, body: tuple[object, ...]
) -> None:
    log.do(CommandKind.SET, "k", b"old", 0)
    before = (list(log.store.keys.below("")), log.store.keys.index)
    assert log.answer(kind, *body)[0] == "error"
    assert (list(log.store.keys.below("")), log.store.keys.index) == before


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


@given(st.sampled_from(CommandKind), ANYTHING)
def test_arbitrary_body_gets_a_response_and_leaves_a_restorable_state(
    kind: CommandKind, body: object
) -> None:
    store = StoreState()
    command = encode_command(kind, body, wall_ms=1)
    assert store.apply(1, command)[0] in ("ok", "error")
    restored(b"".join(store.freeze()))


@pytest.mark.parametrize(
    "command",
    [
        (CommandKind.SESSION_DESTROY, "s", True),
        (CommandKind.SESSION_DESTROY, "d", True),
        (
            CommandKind.TRANSACTION,
            ["delete-tree", "", b"", 0, 0, ""],
            ["set", "s/7", b"new", 0, 0, ""],
        ),
        (
            CommandKind.TRANSACTION,
            ["delete-tree", "", b"", 0, 0, ""],
            ["get", "nothing", b"", 0, 0, ""],
        ),
    ],
)
def test_a_command_on_thousands_of_keys_is_applied_in_short_steps(
    log: Log, command: tuple[Any, ...]
) -> None:
    log.session("s")
    log.session("d", behavior="delete")
    for number in range(3000):
        log.do(CommandKind.LOCK, f"s/{number}", b"v", 0, "s")
        log.do(CommandKind.LOCK, f"d/{number}", b"v", 0, "d")
    kind, *body = command
    steps = log.store.begin(log.index + 1, encode_command(kind, list(body), wall_ms=log.wall_ms))
    assert max(lines_run(lambda: next(steps)) for _ in range(14)) < 200 * 100
