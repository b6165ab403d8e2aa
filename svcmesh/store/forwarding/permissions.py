"""The ACL permissions that a server requires for forwarded queries and commands.

The forwarding agent has already authorized them, but its token data may be outdated.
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
from svcmesh.services.definitions.config_entries import ALL
from svcmesh.store.state import WRITES, CommandKind
from svcmesh.store.state.sessions import SessionTable

READ, WRITE = AccessLevel.READ, AccessLevel.WRITE
KEY, SESSION = Resource.KEY, Resource.SESSION

TRANSACTION: Final = "txn.read"
"""The results of write transactions are filtered like those of this query."""
_SESSION_NODE: Final = 2
"""The position of the node name in a packed session."""

_KEY_WRITES: Final = frozenset({
    CommandKind.SET, CommandKind.CAS, CommandKind.LOCK, CommandKind.UNLOCK, CommandKind.DELETE,
    CommandKind.DELETE_CAS,
})  # fmt: skip
_TREE_WRITES: Final = frozenset({CommandKind.DELETE_TREE, CommandKind.SEQUENCE})


def missing_for_write(
    authorizer: Authorizer, kind: CommandKind, body: Sequence[Any], sessions: SessionTable
) -> RequiredAccess | None:
    """Return a permission that the command needs and the token lacks, or None if it is allowed."""
    if kind in _KEY_WRITES:
        return authorizer.missing(RequiredAccess(KEY, WRITE, body[0]))
    if kind in _TREE_WRITES:
        return authorizer.missing(RequiredPrefixAccess(KEY, WRITE, body[0]))
    match kind:
        case CommandKind.TRANSACTION:
            found = (_missing_operation(authorizer, verb, key) for verb, key, *_ in body)
            return next(filter(None, found), None)
        case CommandKind.SESSION_CREATE:
            return authorizer.missing(RequiredAccess(SESSION, WRITE, body[_SESSION_NODE]))
        case CommandKind.SESSION_DESTROY:
            session = sessions.get(body[0])
            return session and authorizer.missing(RequiredAccess(SESSION, WRITE, session.node))
        case CommandKind.AUTOPILOT_SET:
            return authorizer.missing(RequiredAccess(Resource.OPERATOR, WRITE))
        case _:
            # Snapshot restores, ACL changes and all other commands.
            return authorizer.missing(RequiredAccess(Resource.ACL, WRITE))


def _missing_operation(authorizer: Authorizer, verb: str, key: str) -> RequiredAccess | None:
    match verb:
        case "get-tree":
            return None  # The result is filtered by `filter_result`.
        case "delete-tree":
            return authorizer.missing(RequiredPrefixAccess(KEY, WRITE, key))
        case _:
            return authorizer.missing(RequiredAccess(KEY, WRITE if verb in WRITES else READ, key))


def missing_for_query(
    authorizer: Authorizer, name: str, arguments: Sequence[Any]
) -> RequiredAccess | None:
    """Return a permission that the query needs and the token lacks, or None.

    None is also returned for queries whose results `filter_result` filters instead.
    """
    match name, arguments:
        case ("kv.get" | "kv.revisions", [key]) | ("kv.at" | "kv.changes", [key, _, True]):
            return authorizer.missing(RequiredAccess(KEY, READ, key))
        case "kv.listed", [prefix, True]:
            # A folder's summary reveals information about every key in it.
            return authorizer.missing(RequiredPrefixAccess(KEY, READ, prefix))
        case "autopilot.get", _:
            return authorizer.missing(RequiredAccess(Resource.OPERATOR, READ))
        case "txn.read", [operations]:
            found = (_missing_operation(authorizer, verb, key) for verb, key, *_ in operations)
            return next(filter(None, found), None)
        case _ if name in _ROW_FILTERS or name == "intention.edits":
            return None
        case _:
            return authorizer.missing(RequiredAccess(Resource.ACL, WRITE))


async def filter_result(authorizer: Authorizer, name: str, value: Any) -> Any:  # noqa: ANN401 -- what msgpack carries
    """Return the result of the query `name` without the rows that the token cannot read."""
    match name, value:
        case ("kv.at" | "kv.changes", [floor, rows]):
            return [floor, rows and await _readable_rows(authorizer, name, rows)]
        case "txn.read", [results, problems]:
            return [await _readable_rows(authorizer, name, results), problems]
        case "intention.edits", [*rows]:
            return await collect(rows, lambda row: may_read_intention(authorizer, row[1], row[0]))
        case "session.get", [*_]:
            return next(iter(await _readable_rows(authorizer, name, [value])), None)
        case _, [*_] if name in _ROW_FILTERS:
            return await _readable_rows(authorizer, name, value)
        case _:
            return value


def may_read_intention(authorizer: Authorizer, source: str, destination: str) -> bool:
    """Return whether the token can read the intentions of the source or of the destination."""
    return authorizer.allows(Resource.INTENTION, READ, destination) or (
        source != ALL and authorizer.allows(Resource.INTENTION, READ, source)
    )


async def _readable_rows(authorizer: Authorizer, name: str, rows: list[Any]) -> list[Any]:
    resource, name_of = _ROW_FILTERS[name]
    if authorizer.reads_all(resource):
        return rows
    return await collect(rows, lambda row: authorizer.allows(resource, READ, name_of(row)))


_KEY_OF_ROW: Final = KEY, itemgetter(0)
_NODE_OF_SESSION: Final = SESSION, itemgetter(_SESSION_NODE)

_ROW_FILTERS: Final[dict[str, tuple[Resource, Callable[[Any], str]]]] = {
    "kv.list": _KEY_OF_ROW,
    "kv.locks": _KEY_OF_ROW,
    "kv.listed": _KEY_OF_ROW,
    "kv.news": _KEY_OF_ROW,
    "kv.edits": _KEY_OF_ROW,
    "kv.keys": (KEY, str),
    "kv.at": _KEY_OF_ROW,
    "kv.changes": (KEY, itemgetter(1)),
    TRANSACTION: (KEY, lambda result: result[0][0]),
    "session.get": _NODE_OF_SESSION,
    "session.list": _NODE_OF_SESSION,
    "session.node": _NODE_OF_SESSION,
}
"""For each query, the resource type of its rows and a function that returns a row's name."""
