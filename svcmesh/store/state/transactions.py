"""Atomic KV transactions (Consul's `/v1/txn`).

Each operation (`operations.py`) sees the effects of the earlier ones.
"""

from collections.abc import Sequence

from svcmesh.lib.loop.steps import Steps
from svcmesh.store.state.commands import CommandError
from svcmesh.store.state.iterator import SnapshotIterator
from svcmesh.store.state.keys import KeySpace
from svcmesh.store.state.locking import KeyWriter
from svcmesh.store.state.operations import KvOperation, OperationResult, Problems, TransactionResult
from svcmesh.store.state.records import KvEntry
from svcmesh.store.state.sessions import SessionTable


def run_transaction(
    operations: Sequence[KvOperation],
    keys: KeySpace,
    sessions: SessionTable,
    *,
    index: int,
    wall_ms: int,
) -> Steps[TransactionResult]:
    """Run a KV transaction's operations, and return the results and errors.

    If there are errors, the caller must undo the changes. A read-only transaction ignores `index`.
    Its results reflect the state at its first step, even if the state changes afterward.
    """
    run = _Run(keys, KeyWriter(keys, sessions, index=index, wall_ms=wall_ms), index)
    found: list[OperationResult | SnapshotIterator] = []
    problems: Problems = []
    for number, operation in enumerate(operations):
        verb, key = operation.verb, operation.key
        if verb == "delete-tree":
            if number == len(operations) - 1 and not problems:
                # This is the last operation, so the keys can be removed lazily.
                yield from keys.drop_below(key, index=index)
            else:
                yield from keys.delete_below(key, index=index)
            continue
        if verb == "get-tree":
            # The iterator returns the tree as it is now, even if it is consumed later.
            found.append(keys.walk(key))
            continue
        try:
            entry = run.apply(operation)
        except CommandError as error:
            problems.append((number, str(error)))
            continue
        if entry is not None:
            found.append((entry, verb == "get"))
    results: list[OperationResult] = []
    for item in found:
        if not isinstance(item, SnapshotIterator):
            results.append(item)
            continue
        for rows in item.batches():
            results += [(row, True) for row in rows]
            yield
    return results, problems


class _Run:
    def __init__(self, keys: KeySpace, writer: KeyWriter, index: int) -> None:
        self._keys, self._writer, self._index = keys, writer, index

    def apply(self, operation: KvOperation) -> KvEntry | None:
        """Apply one operation, and return the resulting entry, if any."""
        keys, writer = self._keys, self._writer
        verb, key, value, flags = operation.verb, operation.key, operation.value, operation.flags
        expected, session = operation.index, operation.session
        entry: KvEntry | None
        match verb:
            case "set":
                return writer.put(key, value, flags)
            case "cas":
                entry = writer.compare_and_put(key, value, flags, expected)
                return _done(entry, f'failed to set key "{key}", index is stale')
            case "lock":
                entry = writer.lock(key, value, flags, session)
                return _done(entry, f'failed to lock key "{key}", lock is already held')
            case "unlock":
                entry = writer.unlock(key, value, flags, session)
                problem = "lock isn't held, or is held by another session"
                return _done(entry, f'failed to unlock key "{key}", {problem}')
            case "delete":
                keys.delete(key, index=self._index)
                return None
            case "delete-cas":
                entry = keys.get(key)
                if entry is not None and entry.modify_index != expected:
                    raise CommandError(f'failed to delete key "{key}", index is stale')
                keys.delete(key, index=self._index)
                return None
            case "get":
                return self._known(key)
            case "check-session":
                known = self._known(key, failed="failed to check session, ")
                if known.session != session:
                    raise CommandError(
                        f'failed session check for key "{key}", current session '
                        f'"{known.session}" != "{session}"'
                    )
                return known
            case "check-index":
                known = self._known(key, failed="failed to check index, ")
                if known.modify_index != expected:
                    raise CommandError(
                        f'failed index check for key "{key}", current modify index '
                        f"{known.modify_index} != {expected}"
                    )
                return known
            case "check-not-exists":
                if keys.get(key) is not None:
                    raise CommandError(f'key "{key}" exists')
                return None
            case _:
                raise CommandError(f'unknown KV verb "{verb}"')

    def _known(self, key: str, *, failed: str = "") -> KvEntry:
        entry = self._keys.get(key)
        if entry is None:
            raise CommandError(f'{failed}key "{key}" doesn\'t exist')
        return entry


def _done(entry: KvEntry | None, problem: str) -> KvEntry:
    if entry is None:
        raise CommandError(problem)
    return entry
