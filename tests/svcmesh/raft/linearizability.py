"""A linearizability checker for register histories (Herlihy and Wing).

It runs Wing and Gong's search with memoization, per key, to find an order of operations that
respects real time and explains every result. Values are integers, 0 means a missing key, and each
value is written only once, so a check-and-set can compare by value.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf


@dataclass
class Operation:
    """One client operation. `returned_at` is None if its outcome is unknown."""

    client: int
    key: str
    kind: str
    """"put", "cas" or "get"."""
    argument: tuple[int, ...]
    """For "put", the value. For "cas", the expected value and the new value."""
    asked_at: float
    returned_at: float | None = None
    result: object = None
    """For "get", the value read. For "cas", whether it succeeded."""
    is_refused: bool = False
    """True if the operation definitely had no effect."""


def inexplicable_keys(history: Iterable[Operation]) -> list[str]:
    """Return the sorted keys whose histories are not linearizable."""
    by_key: dict[str, list[Operation]] = {}
    for operation in history:
        # A read without a response constrains nothing.
        if not operation.is_refused and (operation.kind != "get" or operation.returned_at):
            by_key.setdefault(operation.key, []).append(operation)
    return sorted(key for key, operations in by_key.items() if not _has_order(operations))


def _has_order(operations: list[Operation]) -> bool:
    """Search depth-first for a valid order, skipping (done, value) states already visited."""
    order = sorted(operations, key=lambda o: o.asked_at)
    answered = sum(1 << n for n, o in enumerate(order) if o.returned_at is not None)
    seen: set[tuple[int, int]] = set()
    stack: list[tuple[int, int]] = [(0, 0)]
    while stack:
        done, value = stack.pop()
        if done & answered == answered:
            return True
        if (done, value) in seen:
            continue
        seen.add((done, value))
        stack += [
            (done | 1 << n, after)
            for n in _next_candidates(order, done)
            if (after := _after(order[n], value)) is not None
        ]
    return False


def _next_candidates(order: list[Operation], done: int) -> list[int]:
    """Return the pending operations that started before any pending operation returned.

    The most likely candidate, the one that returned first, comes last so that it is tried first.
    """
    found: list[int] = []
    first_return = inf
    for n in range((~done & (done + 1)).bit_length() - 1, len(order)):
        if done >> n & 1:
            continue
        if order[n].asked_at > first_return:
            break
        found.append(n)
        first_return = min(first_return, _returned_at(order[n]))
    return sorted(
        (n for n in found if order[n].asked_at <= first_return),
        key=lambda n: _returned_at(order[n]),
        reverse=True,
    )


def _returned_at(operation: Operation) -> float:
    return inf if operation.returned_at is None else operation.returned_at


def _after(operation: Operation, value: int) -> int | None:
    """Return the register's value after `operation`, or None if its result is inconsistent."""
    is_known = operation.returned_at is not None
    if operation.kind == "get":
        return value if operation.result == value else None
    if operation.kind == "put":
        return operation.argument[0]
    expected, new = operation.argument
    if is_known and operation.result != (value == expected):
        return None
    return new if value == expected else value
