"""Check a history of KV operations for linearizability and duplicate writes.

Each key is a register that is checked separately. No two writes to a key have the same value, so
every read identifies the write that it saw, and no search is needed (Gibbons and Korach, "Testing
Shared Memories", 1997). In a linearizable order, a write is followed directly by its reads. Such an
order exists unless a read ends before its write starts, or two values must each precede the other.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import Enum
from itertools import combinations
from math import inf


class Outcome(Enum):
    ACKNOWLEDGED = "acknowledged"
    REJECTED = "rejected"
    """The error said that nothing was written."""
    UNKNOWN = "unknown"
    """The write may be applied at any time after its start, or never."""


@dataclass(frozen=True, slots=True)
class Write:
    key: str
    value: str | None
    started_at: float
    ended_at: float
    outcome: Outcome = Outcome.ACKNOWLEDGED
    note: str = ""
    """Details for failure messages, such as the agent and the error."""


@dataclass(frozen=True, slots=True)
class Read:
    """A successful read. Failed reads constrain nothing and are not recorded."""

    key: str
    value: str | None
    """None if the key did not exist."""
    started_at: float
    ended_at: float
    modify_index: int = 0
    note: str = ""


Operation = Write | Read


@dataclass(frozen=True, slots=True)
class _Lifetime:
    """Bounds on the time during which a key had one value."""

    first_to_end: Operation
    """The key had received the value by the end of this operation."""
    last_to_start: Operation
    """The key had the value at some time after the start of this operation."""

    def must_precede(self, other: _Lifetime) -> bool:
        return _took_effect_by(self.first_to_end) < other.last_to_start.started_at


def find_violations(history: Iterable[Operation]) -> list[str]:
    """Return a description of each violated guarantee, with the operations that prove it."""
    by_key: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    return [text for key, operations in by_key.items() for text in _check_key(key, operations)]


def _check_key(key: str, operations: list[Operation]) -> Iterator[str]:
    writes: dict[str | None, Write] = {None: Write(key, None, -inf, -inf, note="initial state")}
    reads: defaultdict[str | None, list[Read]] = defaultdict(list)
    for operation in operations:
        if isinstance(operation, Write):
            assert operation.value not in writes, f"values must be unique: {operation}"
            writes[operation.value] = operation
        else:
            reads[operation.value].append(operation)

    for value in reads:
        if value not in writes:
            yield _describe("a value was read but never written", reads[value][0])

    lifetimes = []
    for value, write in writes.items():
        yield from _check_reads_of(write, reads[value])
        if write.outcome is not Outcome.REJECTED:
            group = [write, *reads[value]]
            last_to_start = max(group, key=lambda operation: operation.started_at)
            lifetimes.append(_Lifetime(min(group, key=_took_effect_by), last_to_start))

    for a, b in combinations(lifetimes, 2):
        if a.must_precede(b) and b.must_precede(a):
            proof = (a.first_to_end, a.last_to_start, b.first_to_end, b.last_to_start)
            yield _describe("not linearizable", *proof)


def _check_reads_of(write: Write, reads: list[Read]) -> Iterator[str]:
    if not reads:
        return
    first = min(reads, key=_took_effect_by)
    if write.outcome is Outcome.REJECTED:
        yield _describe("a rejected write was applied", write, first)
    if first.ended_at < write.started_at:
        yield _describe("a value was read before it was written", write, first)
    if others := [read for read in reads if read.modify_index != first.modify_index]:
        yield _describe("a write was applied twice", write, first, others[0])


def _took_effect_by(operation: Operation) -> float:
    is_open_ended = isinstance(operation, Write) and operation.outcome is Outcome.UNKNOWN
    return inf if is_open_ended else operation.ended_at


def _describe(problem: str, *operations: Operation) -> str:
    in_order = sorted(dict.fromkeys(operations), key=lambda operation: operation.started_at)
    return "\n    ".join([f"{problem}:", *map(str, in_order)])
