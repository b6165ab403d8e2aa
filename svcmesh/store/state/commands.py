"""The commands in the Raft log, and the state machine's responses.

A command is the msgpack array `[kind, wall-clock milliseconds, body]`. From cluster version
`KEY_AUDIT` on, it also has the accessor ID of the requesting token, or an empty string. The time
comes from the proposer, because servers would diverge if the state machine read a clock. A response
is `["ok", value]` or `["error", text]`. Both are sent between servers.
"""

from collections.abc import Callable
from enum import StrEnum
from typing import Any, Final, NamedTuple, get_args

import msgspec

from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc.packing import pack, typed_decoder

CommandAnswer = list[Any]

Decoded = Any
"""A decoded msgpack value. The receiver must check its types unless `decode_command` has."""


class CommandError(SvcmeshError):
    """The state machine rejected a command and nothing changed. Uses Consul's text if any."""


class CommandKind(StrEnum):
    """The command types in the Raft log. Each member's docstring lists the command's body."""

    SET = "kv.set"
    """key, value, flags"""
    CAS = "kv.cas"
    """key, value, flags, expected index (0: must not exist); returns whether it was written"""
    SEQUENCE = "kv.sequence"
    """prefix, value, flags, session or empty; returns the generated key"""
    PRUNE_SEQUENCES = "sequences.prune"
    """empty; from now on, counters of deleted keys are dropped (`sequences.py`)"""
    LOCK = "kv.lock"
    """key, value, flags, session; returns whether the session now holds the lock"""
    UNLOCK = "kv.unlock"
    """key, value, flags, session; returns whether the session held the lock"""
    DELETE = "kv.delete"
    """key"""
    DELETE_CAS = "kv.delete-cas"
    """key, expected index"""
    DELETE_TREE = "kv.delete-tree"
    """prefix"""
    TRANSACTION = "txn"
    """list of operations, see `transactions.py`"""
    SESSION_CREATE = "session.create"
    """a packed session"""
    SESSION_DESTROY = "session.destroy"
    """session ID, whether the lock delay applies"""
    SESSION_LOSE = "session.lose"
    """like `SESSION_DESTROY`, but never deletes keys, because the holder may be alive elsewhere"""
    AUTOPILOT_SET = "autopilot.set"
    """settings, expected index or None; returns whether they were written"""
    ACCESS_SET = "access.set"
    """a packed record (`svcmesh.acl.records`), its expected index (0: must not exist); returns the
    new index, or 0 on a mismatch
    """
    ACCESS_DELETE = "access.delete"
    """record type, record IDs; returns whether any existed"""
    ACCESS_BOOTSTRAP = "access.bootstrap"
    """a packed token, the index of the previous bootstrap (0: none); returns like `ACCESS_SET`"""
    ACCESS_TOKEN_CREATED = "access.made"  # noqa: S105 -- a command name, not a secret
    """the digest of a configured token's secret ID; see `initial_tokens_component.py`"""
    RESTORE_BEGIN = "restore.begin"
    """restore ID"""
    RESTORE_PART = "restore.part"
    """restore ID, a chunk of the snapshot"""
    RESTORE_END = "restore.end"
    """restore ID; replaces the whole state"""
    RESTORE_ABOVE = "restore.above"
    """like `RESTORE_END`, and continues with an index above all restored indexes"""
    RESTORE_MOVED = "restore.moved"
    """restore ID, expected cutover version (`cutover_component.py`); like `RESTORE_ABOVE`, and
    makes this store authoritative; returns the new cutover version
    """
    MESH_CHANGE = "mesh.change"
    """packed records (`svcmesh.mesh.records`), keys of records to delete, and keys with their
    expected indexes (0: must not exist); returns the new index, or 0 on a mismatch
    """
    CUTOVER_SET = "counts.set"
    """expected cutover version, next cutover phase; returns the new version"""
    CUTOVER_CLOSE = "counts.close"
    """expected cutover version; closes the store to writes"""


Operation = tuple[str, str, bytes, int, int, str]
"""One operation of a transaction; see `transactions.py`."""

WRITES: Final = frozenset({"set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree"})
"""The verbs of the transaction operations that change the state."""

RESTORED_INDEX_MAX: Final = 2**62
"""A higher index cannot result from real writes, and would leave too few indexes for new ones."""


class _PackedSession(NamedTuple):
    """The format that `Session.pack` produces."""

    id: str
    name: str
    node: str
    node_checks: list[str]
    service_checks: list[tuple[str, str]]
    lock_delay_ns: int
    behavior: str
    ttl: str
    create_index: int
    modify_index: int
    older_checks: tuple[str, ...] = ()
    """Absent in sessions from older releases."""


_READERS: Final[dict[str, tuple[CommandKind, Callable[[msgspec.Raw], Decoded]]]] = {
    kind.value: (kind, typed_decoder(body))
    for kind, body in {
        CommandKind.SET: tuple[str, bytes, int],
        CommandKind.CAS: tuple[str, bytes, int, int],
        CommandKind.SEQUENCE: tuple[str, bytes, int, str],
        CommandKind.PRUNE_SEQUENCES: tuple[()],
        CommandKind.LOCK: tuple[str, bytes, int, str],
        CommandKind.UNLOCK: tuple[str, bytes, int, str],
        CommandKind.DELETE: tuple[str],
        CommandKind.DELETE_CAS: tuple[str, int],
        CommandKind.DELETE_TREE: tuple[str],
        CommandKind.TRANSACTION: list[Operation],
        CommandKind.SESSION_CREATE: _PackedSession,
        CommandKind.SESSION_DESTROY: tuple[str, bool],
        CommandKind.SESSION_LOSE: tuple[str, bool],
        CommandKind.AUTOPILOT_SET: tuple[dict[Any, Any], int | None],
        CommandKind.ACCESS_SET: tuple[bytes, int],
        CommandKind.ACCESS_DELETE: tuple[str, list[Any]],
        CommandKind.ACCESS_BOOTSTRAP: tuple[bytes, int],
        CommandKind.ACCESS_TOKEN_CREATED: tuple[str],
        CommandKind.RESTORE_BEGIN: tuple[str],
        CommandKind.RESTORE_PART: tuple[str, bytes],
        CommandKind.RESTORE_END: tuple[str],
        CommandKind.RESTORE_ABOVE: tuple[str],
        CommandKind.RESTORE_MOVED: tuple[str, int],
        CommandKind.CUTOVER_SET: tuple[int, str],
        CommandKind.CUTOVER_CLOSE: tuple[int],
        CommandKind.MESH_CHANGE: tuple[bytes, list[tuple[str, str]], list[tuple[str, str, int]]],
    }.items()
}
"""The body type of each command.

Malformed input must stop here, because the state is replicated to every server. All releases in a
cluster must reject the same bodies, or their states diverge.
"""


class _Entry(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """The encoding of a command in the Raft log."""

    kind: str
    wall_ms: Any
    body: msgspec.Raw
    accessor: str | None = None


_read_entry: Final = msgspec.msgpack.Decoder(_Entry).decode


def encode_command(
    kind: CommandKind, body: object, *, wall_ms: int, accessor: str | None = None
) -> bytes:
    """Encode a command for the Raft log. `accessor` identifies the requesting token, if given."""
    if accessor is None:
        return pack([kind, wall_ms, body])
    return pack([kind, wall_ms, body, accessor])


def decode_command(data: bytes) -> tuple[CommandKind, int, Decoded, str | None]:
    """Decode a command from the Raft log into (kind, wall-clock ms, body, accessor ID).

    Raises:
        CommandError: The command is malformed or unknown to this version.
    """
    try:
        entry = _read_entry(data)
        kind, read = _READERS[entry.kind]
        return kind, int(entry.wall_ms), read(entry.body), entry.accessor
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        raise CommandError(f"this version cannot decode a Raft command: {error}") from error


def is_transaction(body: Decoded) -> bool:
    """Return whether `body` is a well-formed list of transaction operations."""
    types = get_args(Operation)
    return isinstance(body, list) and all(
        isinstance(each, list) and tuple(map(type, each)) == types for each in body
    )
