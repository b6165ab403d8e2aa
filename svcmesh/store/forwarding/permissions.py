"""What questions and commands of other agents take, judged by the server that is asked.

The agent that passes them on has judged them too, by what it knew: here it is known for certain.
"""

from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, Final

from svcmesh.acl.authorizer import (
    AccessLevel,
    Authorizer,
    RequiredAccess,
    RequiredPrefixAccess,
    Resource,
)
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.store.state import WRITES, CommandKind
from svcmesh.store.state.sessions import SessionTable

READ, WRITE = AccessLevel.READ, AccessLevel.WRITE
KEY, SESSION = Resource.KEY, Resource.SESSION

TRANSACTION: Final = "txn.read"
"""What writes too is answered alike."""
_SESSION_NODE: Final = 2
"""Where a packed session has its node."""

_KEY_WRITES: Final = frozenset({
    CommandKind.SET, CommandKind.CAS, CommandKind.LOCK, CommandKind.UNLOCK, CommandKind.DELETE,
    CommandKind.DELETE_CAS,
})  # fmt: skip
_TREE_WRITES: Final = frozenset({CommandKind.DELETE_TREE, CommandKind.SEQUENCE})


def missing_for_write(
    rights: Authorizer, kind: CommandKind, body: Sequence[Any], sessions: SessionTable
) -> RequiredAccess | None:
    """What is not allowed of a command; None: all of it is."""
    if kind in _KEY_WRITES:
        return rights.missing(RequiredAccess(KEY, WRITE, body[0]))
    if kind in _TREE_WRITES:
        return rights.missing(RequiredPrefixAccess(KEY, WRITE, body[0]))
    match kind:
        case CommandKind.TRANSACTION:
            found = (_missing_operation(rights, verb, key) for verb, key, *_ in body)
            return next(filter(None, found), None)
        case CommandKind.SESSION_CREATE:
            return rights.missing(RequiredAccess(SESSION, WRITE, body[_SESSION_NODE]))
        case CommandKind.SESSION_DESTROY:
            session = sessions.get(body[0])
            return session and rights.missing(RequiredAccess(SESSION, WRITE, session.node))
        case CommandKind.AUTOPILOT_SET:
            return rights.missing(RequiredAccess(Resource.OPERATOR, WRITE))
        case _:
            # Snapshots, and access control itself.
            return rights.missing(RequiredAccess(Resource.ACL, WRITE))


def _missing_operation(rights: Authorizer, verb: str, key: str) -> RequiredAccess | None:
    match verb:
        case "get-tree":
            return None  # `seen`
        case "delete-tree":
            return rights.missing(RequiredPrefixAccess(KEY, WRITE, key))
        case _:
            return rights.missing(RequiredAccess(KEY, WRITE if verb in WRITES else READ, key))


def missing_for_query(
    rights: Authorizer, name: str, arguments: Sequence[Any]
) -> RequiredAccess | None:
    """What is not allowed of a question; None: all, or its answer is to be filtered by `seen`."""
    match name, arguments:
        case ("kv.get" | "kv.revisions", [key]) | ("kv.at" | "kv.changes", [key, _, True]):
            return rights.missing(RequiredAccess(KEY, READ, key))
        case "kv.listed", [prefix, True]:
            # A folder tells of all that is in it.
            return rights.missing(RequiredPrefixAccess(KEY, READ, prefix))
        case "autopilot.get", _:
            return rights.missing(RequiredAccess(Resource.OPERATOR, READ))
        case "txn.read", [operations]:
            found = (_missing_operation(rights, verb, key) for verb, key, *_ in operations)
            return next(filter(None, found), None)
        case _ if name in _SEEN:
            return None
        case _:
            return rights.missing(RequiredAccess(Resource.ACL, WRITE))


async def seen(rights: Authorizer, name: str, value: Any) -> Any:  # noqa: ANN401 -- what msgpack carries
    """The answer to a question without what may not be read."""
    match name, value:
        case ("kv.at" | "kv.changes", [floor, rows]):
            return [floor, rows and await _seen_rows(rights, name, rows)]
        case "txn.read", [results, problems]:
            return [await _seen_rows(rights, name, results), problems]
        case "session.get", [*_]:
            return next(iter(await _seen_rows(rights, name, [value])), None)
        case _, [*_] if name in _SEEN:
            return await _seen_rows(rights, name, value)
        case _:
            return value


async def _seen_rows(rights: Authorizer, name: str, rows: list[Any]) -> list[Any]:
    resource, name_of = _SEEN[name]
    if rights.reads_all(resource):
        return rows
    return await collect(rows, lambda row: rights.allows(resource, READ, name_of(row)))


_KEY_OF_ROW: Final = KEY, itemgetter(0)
_NODE_OF_SESSION: Final = SESSION, itemgetter(_SESSION_NODE)

_SEEN: Final[dict[str, tuple[Resource, Callable[[Any], str]]]] = {
    "kv.list": _KEY_OF_ROW,
    "kv.locks": _KEY_OF_ROW,
    "kv.listed": _KEY_OF_ROW,
    "kv.news": _KEY_OF_ROW,
    "kv.keys": (KEY, str),
    "kv.at": _KEY_OF_ROW,
    "kv.changes": (KEY, itemgetter(1)),
    TRANSACTION: (KEY, lambda result: result[0][0]),
    "session.get": _NODE_OF_SESSION,
    "session.list": _NODE_OF_SESSION,
    "session.node": _NODE_OF_SESSION,
}
"""What is in the rows of an answer, and the name by which that may be read or not."""
