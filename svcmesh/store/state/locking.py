"""KV write semantics: set, check-and-set, lock and unlock, as in Consul 1.8, with its quirks."""

from svcmesh.store.state.commands import CommandError
from svcmesh.store.state.keys import KeySpace
from svcmesh.store.state.records import MODIFY_INDEX, VALUE_BYTES_MAX, KvEntry
from svcmesh.store.state.sessions import SessionTable


class KeyWriter:
    """Applies KV writes at one index and time. Create a new instance for each command."""

    def __init__(self, keys: KeySpace, sessions: SessionTable, *, index: int, wall_ms: int) -> None:
        self._keys, self._sessions = keys, sessions
        self._index, self._wall_ms = index, wall_ms

    def put(self, key: str, value: bytes, flags: int) -> KvEntry:
        """Write a key, and return its entry.

        As in Consul, a session that holds the key's lock keeps it, but `lock_index` is reset to 0.
        """
        old = self._keys.get(key)
        return self._store(key, value, flags, old=old, session="" if old is None else old.session)

    def compare_and_put(self, key: str, value: bytes, flags: int, expected: int) -> KvEntry | None:
        """Write a key and return its entry if its modify index is `expected`, else return None.

        An `expected` of 0 means that the key must not exist.
        """
        old = self._keys.get(key)
        if (0 if old is None else old.modify_index) != expected:
            return None
        return self.put(key, value, flags)

    def lock(self, key: str, value: bytes, flags: int, session: str) -> KvEntry | None:
        """Write and lock a key, and return its entry.

        Return None if another session holds the lock or a lock delay applies.

        Raises:
            CommandError: The session does not exist, or the value is too large. Neither is checked
                during a lock delay.
        """
        old = self._keys.get(key)
        holder = "" if old is None else old.session
        if not holder and self._sessions.is_delayed(key, wall_ms=self._wall_ms):
            return None
        if self._sessions.get(session) is None:
            raise CommandError(f"invalid session {session!r}".replace("'", '"'))
        if holder and holder != session:
            return None
        count = 0 if old is None else old.lock_index
        if not holder:
            count += 1
        return self._store(key, value, flags, old=old, session=session, lock_index=count)

    def unlock(self, key: str, value: bytes, flags: int, session: str) -> KvEntry | None:
        """Write a key and release its lock. Return None if the session does not hold the lock.

        Raises:
            CommandError: `session` is empty, or the value to be written is too large.
        """
        if not session:
            raise CommandError("missing session")
        old = self._keys.get(key)
        if old is None or old.session != session:
            return None
        return self._store(key, value, flags, old=old, session="", lock_index=old.lock_index)

    def _store(
        self,
        key: str,
        value: bytes,
        flags: int,
        *,
        old: KvEntry | None,
        session: str,
        lock_index: int = 0,
    ) -> KvEntry:
        if len(value) > VALUE_BYTES_MAX:
            raise CommandError(f"the value of {key!r:.100} is larger than {VALUE_BYTES_MAX} bytes")
        created = self._index if old is None else old.create_index
        entry = KvEntry(key, value, flags, lock_index, session, created, self._index)
        if old is not None and entry[:MODIFY_INDEX] == old[:MODIFY_INDEX]:
            # Skip identical writes, so that the index stays the same and no blocking query wakes.
            # Many clients rewrite the same value repeatedly.
            return old
        self._keys.put(entry)
        return entry
