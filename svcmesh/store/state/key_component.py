"""KV commands: set, check-and-set, delete, locks, sequential keys and transactions."""

from collections.abc import Iterable
from typing import Any

from svcmesh.lib.loop.steps import Steps
from svcmesh.store.state.commands import (
    Handler,
    KvCas,
    KvDelete,
    KvDeleteCas,
    KvDeleteTree,
    KvLock,
    KvSequence,
    KvSet,
    KvUnlock,
    PruneSequences,
    Transaction,
)
from svcmesh.store.state.component import Head, SharedState
from svcmesh.store.state.locking import KeyWriter
from svcmesh.store.state.operations import TransactionResult
from svcmesh.store.state.sequences import SequenceCounters, sequence_key
from svcmesh.store.state.transactions import run_transaction


class KeyComponent:
    """Applies KV commands to the shared key space, and owns the sequential key counters."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self.sequences = SequenceCounters()

    @property
    def handlers(self) -> Iterable[Handler]:
        return [
            KvSet.applied_by(self._set),
            KvCas.applied_by(self._cas),
            KvSequence.applied_by(self._sequence),
            PruneSequences.applied_by(self._prune_sequences),
            KvLock.applied_by(self._lock),
            KvUnlock.applied_by(self._unlock),
            KvDelete.applied_by(self._delete),
            KvDeleteCas.applied_by(self._delete_cas),
            KvDeleteTree.applied_by(self._delete_tree),
            Transaction.applied_by(self._transaction),
        ]

    def snapshot_header(self) -> dict[str, Any]:
        """Return the KV metadata for a snapshot header. The entries follow the header."""
        keys = self._shared.keys
        return {
            "key_index": keys.index,
            "history_floor": keys.history_floor,
            "forgotten_index": keys.forgotten_index,
            **self.sequences.head(),
        }

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """Validate the KV fields of a snapshot header. Earlier formats have no history fields."""
        number = head["key_index"]
        for name in ("key_index", "history_floor", "forgotten_index"):
            if type(head.get(name, number)) is not int:
                raise ValueError(f"{name} is not an integer")
        SequenceCounters.check_untrusted(head)

    def restore(self, head: Head) -> None:
        """Load the sequential key counters from a snapshot header."""
        self.sequences.restore(head)

    def _set(self, command: KvSet, index: int, wall_ms: int) -> bool:
        self._writer(index, wall_ms).put(command.key, command.value, command.flags)
        return True

    def _cas(self, command: KvCas, index: int, wall_ms: int) -> bool:
        written = self._writer(index, wall_ms).compare_and_put(
            command.key, command.value, command.flags, command.expected_index
        )
        return written is not None

    def _sequence(self, command: KvSequence, index: int, wall_ms: int) -> str:
        prefix, session = command.prefix, command.session
        number = self.sequences.next_number(prefix)
        # A client may have written such a key directly. Do not overwrite it.
        while self._shared.keys.get(key := sequence_key(prefix, number)) is not None or (
            session and self._shared.sessions.is_delayed(key, wall_ms=wall_ms)
        ):
            number += 1
        writer = self._writer(index, wall_ms)
        if session:
            writer.lock(key, command.value, command.flags, session)
        else:
            writer.put(key, command.value, command.flags)
        self.sequences.record(prefix, number)
        return key

    def _prune_sequences(self, _: PruneSequences, __: int, ___: int) -> bool:
        self.sequences.enable_pruning(self._shared.keys)
        return True

    def _lock(self, command: KvLock, index: int, wall_ms: int) -> bool:
        writer = self._writer(index, wall_ms)
        return writer.lock(command.key, command.value, command.flags, command.session) is not None

    def _unlock(self, command: KvUnlock, index: int, wall_ms: int) -> bool:
        writer = self._writer(index, wall_ms)
        return writer.unlock(command.key, command.value, command.flags, command.session) is not None

    def _delete(self, command: KvDelete, index: int, _: int) -> bool:
        self._shared.keys.delete(command.key, index=index)
        return True

    def _delete_cas(self, command: KvDeleteCas, index: int, _: int) -> bool:
        entry = self._shared.keys.get(command.key)
        # Deleting a key that does not exist succeeds.
        if entry is not None and entry.modify_index != command.expected_index:
            return False
        self._shared.keys.delete(command.key, index=index)
        return True

    def _delete_tree(self, command: KvDeleteTree, index: int, _: int) -> Steps[bool]:
        yield from self._shared.keys.drop_below(command.prefix, index=index)
        return True

    def _transaction(
        self, command: Transaction, index: int, wall_ms: int
    ) -> Steps[TransactionResult]:
        results, problems = yield from run_transaction(
            command.operations,
            self._shared.keys,
            self._shared.sessions,
            index=index,
            wall_ms=wall_ms,
        )
        if problems:
            yield from self._shared.keys.undo()
            self._shared.keys.begin()
        return results, problems

    def _writer(self, index: int, wall_ms: int) -> KeyWriter:
        return KeyWriter(self._shared.keys, self._shared.sessions, index=index, wall_ms=wall_ms)
