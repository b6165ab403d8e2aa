"""Test helpers that apply commands in sequence and build initial states."""

import sys
from collections.abc import Callable
from itertools import starmap
from types import FrameType
from typing import Any

from svcmesh.lib.loop.steps import run_to_completion
from svcmesh.store.state import KvEntry, Session, Topic, encode_command
from svcmesh.store.state.commands import (
    AnyCommand,
    AutopilotSet,
    KvLock,
    KvSequence,
    KvSet,
    RestoreAbove,
    RestoreBegin,
    RestorePart,
    SessionCreate,
    SessionDestroy,
    Transaction,
)
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.operations import KvOperation
from svcmesh.store.state.queries import RUNNERS
from svcmesh.store.state.reads import AnyQuery, Found

DELAY_MS = 15_000


class Log:
    """Applies commands in sequence, at a wall-clock time that the test sets."""

    def __init__(self) -> None:
        self.store, self.index, self.wall_ms = StoreState(), 0, 1_000_000

    def answer(self, command: AnyCommand) -> list[object]:
        self.index += 1
        entry = encode_command(command, wall_ms=self.wall_ms)
        return self.store.apply(self.index, entry)

    def do(self, command: AnyCommand) -> object:
        status, value = self.answer(command)
        assert status == "ok", value
        return value

    def txn(self, *operations: tuple[object, ...]) -> Any:
        return self.do(Transaction([*starmap(KvOperation, operations)]))

    def session(self, id_: str = "s", *, behavior: str = "release", node: str = "n") -> None:
        new = Session(id_, "", node, (), (), DELAY_MS * 1_000_000, behavior, "")
        assert self.do(SessionCreate(new)) == id_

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
    log.do(KvLock("k", b"\xff", 2**64 - 1, "s"))
    log.do(KvLock("d", b"", 0, "gone"))
    log.do(SessionDestroy("gone", True))
    log.do(KvSequence("q", b"", 0, ""))
    log.do(AutopilotSet({"min_quorum": 3}, None))
    return log


def restored(state: bytes) -> StoreState:
    store = StoreState()
    # Use chunks that split items at arbitrary positions.
    store.restore(store.load(state[at : at + 7] for at in range(0, len(state), 7)))
    return store


def restore_above(log: Log, state: bytes) -> list[object]:
    log.do(RestoreBegin("r"))
    log.do(RestorePart("r", state))
    return log.answer(RestoreAbove("r"))


def far(log: Log) -> Log:
    """Write the key "k" at index 1000, and return `log`."""
    log.index = 999
    log.do(KvSet("k", b"before", 0))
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


def begin_query(store: StoreState, query: AnyQuery) -> Any:
    """Return the query's result, or the steps that compute it."""
    return RUNNERS[type(query)].begin(store, query)


def run_query(store: StoreState, query: AnyQuery) -> Found[Any]:
    found = begin_query(store, query)
    return found if isinstance(found, Found) else run_to_completion(found)
