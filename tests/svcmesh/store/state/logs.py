"""Test helpers that apply commands in sequence and build initial states."""

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

from svcmesh.store.state import CommandKind, KvEntry, Session, Topic, encode_command
from svcmesh.store.state.machine import StoreState

DELAY_MS = 15_000


class Log:
    """Applies commands in sequence, at a wall-clock time that the test sets."""

    def __init__(self) -> None:
        self.store, self.index, self.wall_ms = StoreState(), 0, 1_000_000

    def answer(self, kind: CommandKind, *body: object) -> list[object]:
        self.index += 1
        command = encode_command(kind, list(body), wall_ms=self.wall_ms)
        return self.store.apply(self.index, command)

    def do(self, kind: CommandKind, *body: object) -> object:
        status, value = self.answer(kind, *body)
        assert status == "ok", value
        return value

    def txn(self, *operations: tuple[object, ...]) -> Any:
        return self.do(CommandKind.TRANSACTION, *map(list, operations))

    def session(self, id_: str = "s", *, behavior: str = "release", node: str = "n") -> None:
        new = Session(id_, "", node, (), (), DELAY_MS * 1_000_000, behavior, "")
        assert self.do(CommandKind.SESSION_CREATE, *new.pack()) == id_

    def entry(self, key: str) -> KvEntry:
        entry = self.store.keys.get(key)
        assert entry is not None
        return entry


def fired(log: Log, *topics: Topic) -> list[Topic]:
    """Watch each topic, and return a list to which topics are appended when they fire."""
    seen: list[Topic] = []
    for topic in topics:
        log.store.watch([topic], lambda topic=topic: seen.append(topic))
    return seen


def rich(log: Log) -> Log:
    log.session("s", node="N")
    log.session("gone")
    log.do(CommandKind.LOCK, "k", b"\xff", 2**64 - 1, "s")
    log.do(CommandKind.LOCK, "d", b"", 0, "gone")
    log.do(CommandKind.SESSION_DESTROY, "gone", True)
    log.do(CommandKind.SEQUENCE, "q", b"", 0, "")
    log.do(CommandKind.AUTOPILOT_SET, {"min_quorum": 3}, None)
    return log


def restored(state: bytes) -> StoreState:
    store = StoreState()
    # Use chunks that split items at arbitrary positions.
    store.restore(store.load(state[at : at + 7] for at in range(0, len(state), 7)))
    return store


def restore_above(log: Log, state: bytes) -> list[object]:
    log.do(CommandKind.RESTORE_BEGIN, "r")
    log.do(CommandKind.RESTORE_PART, "r", state)
    return log.answer(CommandKind.RESTORE_ABOVE, "r")


def far(log: Log) -> Log:
    """Write the key "k" at index 1000, and return `log`."""
    log.index = 999
    log.do(CommandKind.SET, "k", b"before", 0)
    return log


def lines_run(call: Callable[[], object]) -> int:
    """Return the number of Python lines that a call executes, a load-independent cost measure."""
    count = 0

    def trace(_frame: FrameType, event: str, _: object) -> Callable[..., Any]:
        nonlocal count
        count += event == "line"
        return trace

    earlier = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(earlier)
    return count
