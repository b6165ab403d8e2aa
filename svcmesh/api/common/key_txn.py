"""The KV operations of a transaction: applied atomically, with every error reported.

The state machine has no `get-or-empty` verb (added in Consul 1.14). It is run as `get`, and retried
as `check-not-exists` if the key is missing. A failed transaction changes nothing, so the retry is
safe, and this works with servers of every version.
"""

from collections.abc import Collection, Sequence
from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.api.common.store_reads import query_store
from svcmesh.api.components import Call
from svcmesh.net.http.messages import ApiError
from svcmesh.store.state import KvEntry
from svcmesh.store.state.commands import Transaction
from svcmesh.store.state.operations import KvOperation, OperationResult
from svcmesh.store.state.reads import ReadTransaction

GET_OR_EMPTY: Final = "get-or-empty"
TRIES_MAX: Final = 8
"""Limits retries when `get-or-empty` keys are created and deleted between attempts."""

_FAILS: Final = KvOperation("none", "", b"", 0, 0, "")
"""An operation with an invalid verb, which forces the whole transaction to fail."""


class KvTxnResult(Struct, frozen=True):
    """The outcome of a transaction's KV operations."""

    results: Sequence[OperationResult] = ()
    """Entries in operation order, each with a flag for whether to return its value."""
    problems: Sequence[tuple[int, str]] = ()
    """The position and error message of each failed operation. Empty on success."""
    has_leader: bool = True
    last_contact_ms: int = 0


def result_count(operation: KvOperation) -> int | None:
    """Return how many entries an operation yields, or None for `get-tree` (any number)."""
    verb = operation.verb
    if verb == "get-tree":
        return None
    return 0 if verb.startswith("delete") or verb in ("check-not-exists", _FAILS.verb) else 1


async def run_keys(
    call: Call, operations: Sequence[KvOperation], *, rejected: Collection[int] = (), fails: bool
) -> KvTxnResult:
    """Run KV operations atomically, and return their results or errors.

    If `operations` has a `get-or-empty`, it may have at most one `get-tree`. `rejected` holds the
    positions of operations already found invalid: they make the transaction fail, and only the
    other operations' errors are returned. `fails` forces a failure because another part of the
    transaction was rejected.

    Raises:
        ApiError: 500 if there is no leader or the retries are exhausted.
    """
    missing: set[int] = set()
    """Positions of the `get-or-empty` operations whose key was missing in the last attempt."""
    for _ in range(TRIES_MAX):
        attempt = [
            _FAILS
            if number in rejected
            else _translate_get_or_empty(operation, is_missing=number in missing)
            for number, operation in enumerate(operations)
        ]
        result = await _run(call, [*attempt, _FAILS] if fails else attempt)
        if not result.problems:
            results = (
                _with_empty(operations, attempt, result.results) if missing else result.results
            )
            return KvTxnResult(results, (), result.has_leader, result.last_contact_ms)
        changed = {n for n, _ in result.problems if _is_optional(operations, n)}
        problems = [
            (n, message)
            for n, message in result.problems
            if n not in changed and n not in rejected and n < len(operations)
        ]
        if problems or fails or rejected:
            return KvTxnResult((), problems, result.has_leader, result.last_contact_ms)
        missing ^= changed
    raise ApiError(500, "the get-or-empty keys of this transaction change too fast: try again")


def _translate_get_or_empty(operation: KvOperation, *, is_missing: bool) -> KvOperation:
    if operation.verb != GET_OR_EMPTY:
        return operation
    return replace(operation, verb="check-not-exists" if is_missing else "get")


def _is_optional(operations: Sequence[KvOperation], number: int) -> bool:
    return number < len(operations) and operations[number].verb == GET_OR_EMPTY


async def _run(call: Call, operations: list[KvOperation]) -> KvTxnResult:
    if not any(operation.is_write for operation in operations):
        answer, _ = await query_store(call, ReadTransaction(operations))
        results, problems = answer.value
        return KvTxnResult(results, problems, answer.has_leader, answer.last_contact_ms)
    return KvTxnResult(*await call.components.store.service.write(Transaction(operations)))


def _with_empty(
    operations: Sequence[KvOperation],
    attempt: Sequence[KvOperation],
    results: Sequence[OperationResult],
) -> list[OperationResult]:
    """Return `results` with an empty entry for each `get-or-empty` whose key is missing."""
    rest = iter(results)
    singles = sum(result_count(sent) or 0 for sent in attempt)
    complete: list[OperationResult] = []
    for operation, sent in zip(operations, attempt, strict=True):
        if operation.verb == GET_OR_EMPTY and sent.verb != "get":
            complete.append((KvEntry(operation.key, b"", operation.flags), True))
            continue
        count = result_count(sent)
        count = len(results) - singles if count is None else count
        complete += islice(rest, count)
    return complete
