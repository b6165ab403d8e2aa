"""The table of sessions, and the lock delays on the keys of invalidated sessions."""

from collections.abc import Iterable, Sequence

from svcmesh.store.state.records import Session


class SessionTable:
    """All sessions, by ID and by node. `index` is the index of the last change to any session."""

    def __init__(self) -> None:
        self.index = 0
        self.restored_at = 0
        """The session index set by the last snapshot restore."""
        self._sessions: dict[str, Session] = {}
        self._by_node: dict[str, dict[str, None]] = {}
        self._delayed: dict[str, int] = {}
        """For each key, the wall-clock time (ms) until which it cannot be locked."""

    def __len__(self) -> int:
        return len(self._sessions)

    def get(self, session_id: str) -> Session | None:
        return self._sessions.get(session_id)

    def all(self) -> list[Session]:
        """Return all sessions, sorted by ID."""
        return [self._sessions[id_] for id_ in sorted(self._sessions)]

    def of_node(self, node: str) -> list[Session]:
        """Return a node's sessions, sorted by ID. The node name is case-insensitive."""
        return [self._sessions[id_] for id_ in sorted(self._by_node.get(node.lower(), ()))]

    def by_node(self) -> dict[str, list[Session]]:
        """Return all sessions, grouped by lowercase node name."""
        return {node: [self._sessions[id_] for id_ in ids] for node, ids in self._by_node.items()}

    def add(self, session: Session) -> None:
        """Add a session. Its `modify_index` becomes the table's index."""
        self.index = session.modify_index
        self._sessions[session.id] = session
        self._by_node.setdefault(session.node.lower(), {})[session.id] = None

    def remove(self, session_id: str, *, index: int) -> Session | None:
        """Remove and return a session, or return None if it does not exist."""
        session = self._sessions.pop(session_id, None)
        if session is not None:
            self.index = index
            of_node = self._by_node[session.node.lower()]
            del of_node[session_id]
            if not of_node:
                del self._by_node[session.node.lower()]
        return session

    def delay(self, keys: Sequence[str], *, until_ms: int, wall_ms: int) -> None:
        """Prevent `keys` from being locked until `until_ms`, and discard expired lock delays.

        `keys` must not be empty. `wall_ms` is the current time.
        """
        delayed = self._delayed | dict.fromkeys(keys, until_ms)
        self._delayed = {k: until for k, until in delayed.items() if until > wall_ms}
        # Keep the last key even if its delay has expired, so that all releases have the same state.
        self._delayed[keys[-1]] = until_ms

    def is_delayed(self, key: str, *, wall_ms: int) -> bool:
        """Return whether a lock delay applies to the key at `wall_ms`."""
        return self._delayed.get(key, 0) > wall_ms

    def delays(self) -> dict[str, int]:
        """Return the wall-clock time (ms) at which each key's lock delay ends."""
        return dict(self._delayed)

    def restore(self, sessions: Iterable[Session], delays: dict[str, int], *, index: int) -> None:
        """Replace all sessions and lock delays."""
        self.__init__()  # type: ignore[misc] # a new table in the same place
        for session in sessions:
            self.add(session)
        self._delayed, self.index, self.restored_at = dict(delays), index, index
