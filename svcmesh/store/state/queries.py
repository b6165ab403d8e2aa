"""The read queries on the state, with the topics that each one watches.

Results consist of msgpack types, because a server may return them to another agent.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec import Struct

from svcmesh.store.state.autopilot_component import AutopilotComponent
from svcmesh.store.state.commands import WRITES, CommandError, is_transaction
from svcmesh.store.state.component import MESH, SESSIONS, Topic
from svcmesh.store.state.folders import list_keys
from svcmesh.store.state.key_edits import find_key_edits
from svcmesh.store.state.keys import CompactedError
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.mesh_component import MeshComponent
from svcmesh.store.state.recent_keys import find_recent_changes
from svcmesh.store.state.records import Row
from svcmesh.store.state.steps import Steps, run_to_completion
from svcmesh.store.state.transactions import run_transaction

REVISIONS_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum total size of a key's revisions in one response. The newest is always included."""


class StateQueryResult(Struct, frozen=True):
    """The result of a query on the current state."""

    index: int
    """The index of the last change to the queried data."""
    value: Any  # Any msgpack value.


class StoreQuery(Struct, frozen=True):
    """The definition of one query type: its arguments, watch topics and implementation."""

    arguments: tuple[type, ...]
    """The argument types. Arguments from other agents are validated against them."""
    topics: Callable[..., tuple[Topic, ...]]
    """Returns the topics whose changes can affect the result.

    They wake blocking queries, and stop later queries from sharing a result that is in progress.
    """
    begin: Callable[..., StateQueryResult | Steps[StateQueryResult]]
    """Returns the result, or the steps that compute a potentially large one."""
    index: Callable[..., Steps[int]] | None = None
    """Computes only the result's index, which is much cheaper.

    Blocking queries on large results need it.
    """

    def find(self, store: StoreState, *arguments: object) -> StateQueryResult:
        """Run the query to completion and return its result."""
        found = self.begin(store, *arguments)
        return found if isinstance(found, StateQueryResult) else run_to_completion(found)

    def accepts_untrusted(self, arguments: Sequence[object]) -> bool:
        """Return whether the arguments, including transaction operations, have the right types."""
        return tuple(map(type, arguments)) == self.arguments and all(
            is_transaction(argument) for argument in arguments if isinstance(argument, list)
        )


def _get(store: StoreState, key: str) -> StateQueryResult:
    entry = store.keys.get(key)
    return StateQueryResult(store.keys.key_index(key), None if entry is None else entry.pack())


def _list(store: StoreState, prefix: str) -> Steps[StateQueryResult]:
    keys = store.keys
    index = yield from keys.find_prefix_index(prefix)
    entries: list[Row] = []
    # No step separates the index from the start of the iteration, so both see the same state.
    for rows in keys.walk(prefix).batches():
        entries += rows
        yield
    return StateQueryResult(index, entries)


def _keys(store: StoreState, prefix: str, separator: str) -> Steps[StateQueryResult]:
    keys = store.keys
    index = yield from keys.find_prefix_index(prefix)
    return StateQueryResult(index, (yield from keys.find_keys(prefix, separator)))


def _locks(store: StoreState, prefix: str) -> Steps[StateQueryResult]:
    """Return the locked entries under `prefix`, without values.

    The index also covers sessions, because those include the clients waiting for a lock.
    """
    index = yield from _locks_index(store, prefix)
    return StateQueryResult(index, (yield from store.keys.find_locked(prefix)))


def _locks_index(store: StoreState, prefix: str) -> Steps[int]:
    index = yield from store.keys.find_prefix_index(prefix)
    return max(index, store.sessions.index)


def _prefix_index(store: StoreState, prefix: str, *_: str) -> Steps[int]:
    return store.keys.find_prefix_index(prefix)


def _at(store: StoreState, prefix: str, revision: int, is_exact: bool) -> Steps[StateQueryResult]:
    """Read the entries under `prefix` (or that key, if `is_exact`) as of a past revision.

    The result's value is [oldest revision still in the history, entries]. The entries are None if
    `revision` is older than that.
    """
    index, floor = min(revision, store.index), store.keys.history_floor
    try:
        entries = yield from store.keys.find_at(revision, prefix, is_exact=is_exact)
    except CompactedError as error:
        return StateQueryResult(index, [error.floor, None])
    return StateQueryResult(index, [floor, entries])


def _listed(store: StoreState, prefix: str, is_folded: bool) -> Steps[StateQueryResult]:
    index = yield from store.keys.find_prefix_index(prefix)
    found = yield from list_keys(store.keys, store.key_audit, prefix, is_folded=is_folded)
    return StateQueryResult(index, found)


def _recent_changes(store: StoreState, since_ms: int) -> Steps[StateQueryResult]:
    # Read the index first, so that the client's next query reports changes made during this one.
    index = store.keys.index
    return StateQueryResult(
        index, (yield from find_recent_changes(store.keys, store.key_audit, since_ms))
    )


def _key_edits(
    store: StoreState, since_ms: int, until_ms: int, terms: str
) -> Steps[StateQueryResult]:
    """Return the changes to the keys that match `terms`, which has one term per line."""
    index, wanted = store.keys.index, frozenset(filter(None, terms.split("\n")))
    found = yield from find_key_edits(store.keys, store.key_audit, since_ms, until_ms, wanted)
    return StateQueryResult(index, found)


def _intention_edits(store: StoreState, since_ms: int) -> StateQueryResult:
    mesh = store.part(MeshComponent)
    found = [edit for edit in mesh.edits if edit.changed_ms >= since_ms]
    return StateQueryResult(max(1, mesh.index), found)


def _revisions(store: StoreState, key: str) -> StateQueryResult:
    """List a key's retained revisions, newest first, up to `REVISIONS_BYTES_MAX` in total.

    The newest is included whatever its size. Each is [index, entry or None if deleted, wall-clock
    time (ms), accessor ID of the writer].
    """
    found, size_bytes = list[Any](), 0
    for index, row in store.keys.revisions(key):
        size_bytes += 0 if row is None else len(row[1])
        if found and size_bytes > REVISIONS_BYTES_MAX:
            break
        found.append([index, row, *store.key_audit.find(key, index)])
    # Use the key's own index even if it is deleted, because the global index changes constantly.
    return StateQueryResult(found[0][0] if found else store.keys.key_index(key), found)


def _changes(store: StoreState, prefix: str, after: int, is_exact: bool) -> Steps[StateQueryResult]:
    """List the changes under `prefix` (or to that key, if `is_exact`) since the index `after`.

    The result's value is [floor, changes]. Each change is [index, key, entry or None if deleted].
    `changes` is empty if `after` is 0, and None if the history no longer reaches back to `after`.
    In those two cases `floor` is the oldest revision in the history, and otherwise it is 0.
    """
    if not after:
        return StateQueryResult(store.keys.index, [store.keys.history_floor, []])
    try:
        found = yield from store.keys.find_changes(after, prefix, is_exact=is_exact)
    except CompactedError as error:
        # The index must exceed `after`, or a blocking query would keep blocking.
        return StateQueryResult(max(store.index, after + 1), [error.floor, None])
    changes = [[index, key, None if now is None else now.pack()] for index, key, now in found]
    return StateQueryResult(found[-1][0] if found else min(after, store.index), [0, changes])


def _history_topics(prefix: str, _: int, is_exact: bool) -> tuple[Topic, ...]:
    return (Topic("key" if is_exact else "prefix", prefix),)


def _read_transaction(store: StoreState, operations: list[Any]) -> Steps[StateQueryResult]:
    if any(operation[0] in WRITES for operation in operations):
        raise CommandError("a read-only transaction cannot contain writes")
    index = store.index
    found = yield from run_transaction(
        operations, store.keys, store.sessions, index=index, wall_ms=0
    )
    return StateQueryResult(index, list(found))


def _transaction_topics(operations: list[Any]) -> tuple[Topic, ...]:
    return tuple(
        Topic("prefix" if verb == "get-tree" else "key", key) for verb, key, *_ in operations
    )


def _session(store: StoreState, session_id: str) -> StateQueryResult:
    session = store.sessions.get(session_id)
    if session is None:
        return StateQueryResult(max(1, store.sessions.index), None)
    return StateQueryResult(session.modify_index, session.pack())


def _sessions(store: StoreState) -> StateQueryResult:
    sessions = [session.pack() for session in store.sessions.all()]
    return StateQueryResult(max(1, store.sessions.index), sessions)


def _sessions_of_node(store: StoreState, node: str) -> StateQueryResult:
    sessions = [session.pack() for session in store.sessions.of_node(node)]
    return StateQueryResult(max(1, store.sessions.index), sessions)


def _autopilot(store: StoreState) -> StateQueryResult:
    autopilot = store.part(AutopilotComponent)
    return StateQueryResult(autopilot.index, dict(autopilot.settings))


QUERIES: Final[dict[str, StoreQuery]] = {
    "kv.get": StoreQuery((str,), lambda key: (Topic("key", key),), _get),
    "kv.list": StoreQuery((str,), lambda prefix: (Topic("prefix", prefix),), _list, _prefix_index),
    "kv.keys": StoreQuery(
        (str, str), lambda prefix, _: (Topic("prefix", prefix),), _keys, _prefix_index
    ),
    "kv.locks": StoreQuery(
        (str,), lambda prefix: (Topic("prefix", prefix), SESSIONS), _locks, _locks_index
    ),
    "kv.at": StoreQuery((str, int, bool), _history_topics, _at),
    "kv.changes": StoreQuery((str, int, bool), _history_topics, _changes),
    "kv.listed": StoreQuery(
        (str, bool), lambda prefix, _: (Topic("prefix", prefix),), _listed, _prefix_index
    ),
    "kv.news": StoreQuery((int,), lambda _: (Topic("prefix", ""),), _recent_changes),
    "kv.revisions": StoreQuery((str,), lambda key: (Topic("key", key),), _revisions),
    "kv.edits": StoreQuery((int, int, str), lambda *_: (Topic("prefix", ""),), _key_edits),
    "intention.edits": StoreQuery((int,), lambda _: (MESH,), _intention_edits),
    "txn.read": StoreQuery((list,), _transaction_topics, _read_transaction),
    "session.get": StoreQuery((str,), lambda session_id: (Topic("session", session_id),), _session),
    "session.list": StoreQuery((), lambda: (SESSIONS,), _sessions),
    "session.node": StoreQuery((str,), lambda _: (SESSIONS,), _sessions_of_node),
    "autopilot.get": StoreQuery((), lambda: (), _autopilot),
}
