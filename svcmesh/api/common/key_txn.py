"""The part of a transaction that is on keys: all of it or nothing, and every error of it.

`get-or-empty`, which came with Consul 1.14, is none of the state machine's verbs: it is tried as a
`get`, and again as `check-not-exists` where the key was missing. A transaction that fails leaves no
trace, so the second try is as good as the first, and servers of every release can have it.
"""

from collections.abc import Collection, Sequence
from itertools import islice
from typing import Any, Final

from msgspec import Struct

from svcmesh.api.common.consistent import ask
from svcmesh.api.components import Call
from svcmesh.net.http.messages import ApiError
from svcmesh.store.state import WRITES, CommandKind, KvEntry

GET_OR_EMPTY: Final = "get-or-empty"
TRIES_MAX: Final = 8
"""With keys that come and go in between."""

KeyOperation = list[Any]
"""[verb, key, value, flags, index, session], as the state machine takes it."""
Problems = list[tuple[int, str]]
"""Numbers of operations, and why they failed."""

_FAILS: Final[KeyOperation] = ["none", "", b"", 0, 0, ""]
"""There is no such verb: whatever a transaction has besides, nothing of it is done."""


class KeysDone(Struct, frozen=True):
    """What has become of the operations on keys."""

    results: Sequence[tuple[Any, bool]] = ()
    """Packed entries, and whether with their values, in the operations' order."""
    problems: Sequence[tuple[int, str]] = ()
    """None: all of it is done."""
    has_leader: bool = True
    last_contact_ms: int = 0


def result_count(operation: KeyOperation) -> int | None:
    """How many entries an operation gives; None: any number."""
    verb = operation[0]
    if verb == "get-tree":
        return None
    return 0 if verb.startswith("delete") or verb in ("check-not-exists", _FAILS[0]) else 1


async def run_keys(
    call: Call, operations: Sequence[KeyOperation], *, refused: Collection[int] = (), fails: bool
) -> KeysDone:
    """Do all of it or nothing.

    Args:
        call: On whose behalf.
        operations: With at most one `get-tree` if there is a `get-or-empty`.
        refused: Numbers of operations that are wrong in themselves; the others' problems are told.
        fails: Nothing is to be done: something else in the transaction is refused.

    Raises:
        ApiError: 500, nobody leads.
    """
    missing: set[int] = set()
    """Those whose key was not there at the last try."""
    for _ in range(TRIES_MAX):
        asked = [
            _FAILS if number in refused else _as_known(each, is_missing=number in missing)
            for number, each in enumerate(operations)
        ]
        done = await _run(call, [*asked, _FAILS] if fails else asked)
        if not done.problems:
            results = _with_empty(operations, asked, done.results) if missing else done.results
            return KeysDone(results, (), done.has_leader, done.last_contact_ms)
        changed = {n for n, _ in done.problems if _is_optional(operations, n)}
        problems = [
            (n, what)
            for n, what in done.problems
            if n not in changed and n not in refused and n < len(operations)
        ]
        if problems or fails or refused:
            return KeysDone((), problems, done.has_leader, done.last_contact_ms)
        missing ^= changed
    raise ApiError(500, "the keys of this transaction change too fast")


def _as_known(operation: KeyOperation, *, is_missing: bool) -> KeyOperation:
    if operation[0] != GET_OR_EMPTY:
        return operation
    return ["check-not-exists" if is_missing else "get", *operation[1:]]


def _is_optional(operations: Sequence[KeyOperation], number: int) -> bool:
    return number < len(operations) and operations[number][0] == GET_OR_EMPTY


async def _run(call: Call, operations: list[KeyOperation]) -> KeysDone:
    if not any(operation[0] in WRITES for operation in operations):
        answer, _ = await ask(call, "txn.read", operations)
        results, problems = answer.value
        return KeysDone(results, problems, answer.has_leader, answer.last_contact_ms)
    write = call.parts.store.service.write
    return KeysDone(*await write(CommandKind.TRANSACTION, operations))


def _with_empty(
    operations: Sequence[KeyOperation],
    asked: Sequence[KeyOperation],
    results: Sequence[tuple[Any, bool]],
) -> list[tuple[Any, bool]]:
    """The results, with an empty entry where `get-or-empty` has found none."""
    rest = iter(results)
    singles = sum(result_count(each) or 0 for each in asked)
    complete: list[tuple[Any, bool]] = []
    for operation, each in zip(operations, asked, strict=True):
        if operation[0] == GET_OR_EMPTY and each[0] != "get":
            complete.append((KvEntry(operation[1], b"", operation[3]).pack(), True))
            continue
        count = result_count(each)
        count = len(results) - singles if count is None else count
        complete += islice(rest, count)
    return complete
