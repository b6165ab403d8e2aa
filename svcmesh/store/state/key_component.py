"""KV commands: set, check-and-set, delete, locks, sequential keys and transactions."""

from collections.abc import Mapping
from typing import Any

from svcmesh.store.state.commands import CommandKind, Decoded
from svcmesh.store.state.component import Apply, Head, SharedState
from svcmesh.store.state.locking import KeyWriter
from svcmesh.store.state.sequences import SequenceCounters, sequence_key
from svcmesh.store.state.steps import Steps
from svcmesh.store.state.transactions import run_transaction


class KeyComponent:
    """Applies KV commands to the shared key space, and owns the sequential key counters."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self.sequences = SequenceCounters()

    @property
    def commands(self) -> Mapping[CommandKind, Apply]:
        """The handlers for KV commands."""
        return {
            CommandKind.SET: self._set,
            CommandKind.CAS: self._cas,
            CommandKind.SEQUENCE: self._sequence,
            CommandKind.PRUNE_SEQUENCES: self._prune_sequences,
            CommandKind.LOCK: self._lock,
            CommandKind.UNLOCK: self._unlock,
            CommandKind.DELETE: self._delete,
            CommandKind.DELETE_CAS: self._delete_cas,
            CommandKind.DELETE_TREE: self._delete_tree,
            CommandKind.TRANSACTION: self._transaction,
        }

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

    def _set(self, body: Decoded, index: int, wall_ms: int) -> bool:
        key, value, flags = body
        self._writer(index, wall_ms).put(key, value, flags)
        return True

    def _cas(self, body: Decoded, index: int, wall_ms: int) -> bool:
        key, value, flags, expected = body
        writer = self._writer(index, wall_ms)
        return writer.compare_and_put(key, value, flags, expected) is not None

    def _sequence(self, body: Decoded, index: int, wall_ms: int) -> str:
        prefix, value, flags, session = body
        number = self.sequences.next_number(prefix)
        # A client may have written such a key directly. Do not overwrite it.
        while self._shared.keys.get(key := sequence_key(prefix, number)) is not None or (
            session and self._shared.sessions.is_delayed(key, wall_ms=wall_ms)
        ):
            number += 1
        writer = self._writer(index, wall_ms)
        if session:
            writer.lock(key, value, flags, session)
        else:
            writer.put(key, value, flags)
        self.sequences.record(prefix, number)
        return key

    def _prune_sequences(self, _: Decoded, __: int, ___: int) -> bool:
        self.sequences.enable_pruning(self._shared.keys)
        return True

    def _lock(self, body: Decoded, index: int, wall_ms: int) -> bool:
        key, value, flags, session = body
        return self._writer(index, wall_ms).lock(key, value, flags, session) is not None

    def _unlock(self, body: Decoded, index: int, wall_ms: int) -> bool:
        key, value, flags, session = body
        return self._writer(index, wall_ms).unlock(key, value, flags, session) is not None

    def _delete(self, body: Decoded, index: int, _: int) -> bool:
        (key,) = body
        self._shared.keys.delete(key, index=index)
        return True

    def _delete_cas(self, body: Decoded, index: int, _: int) -> bool:
        key, expected = body
        entry = self._shared.keys.get(key)
        # Deleting a key that does not exist succeeds.
        if entry is not None and entry.modify_index != expected:
            return False
        self._shared.keys.delete(key, index=index)
        return True

    def _delete_tree(self, body: Decoded, index: int, _: int) -> Steps[bool]:
        (prefix,) = body
        yield from self._shared.keys.drop_below(prefix, index=index)
        return True

    def _transaction(self, body: Decoded, index: int, wall_ms: int) -> Steps[list[Any]]:
        results, problems = yield from run_transaction(
            body, self._shared.keys, self._shared.sessions, index=index, wall_ms=wall_ms
        )
        if problems:
            yield from self._shared.keys.undo()
            self._shared.keys.begin()
        return [results, problems]

    def _writer(self, index: int, wall_ms: int) -> KeyWriter:
        return KeyWriter(self._shared.keys, self._shared.sessions, index=index, wall_ms=wall_ms)
