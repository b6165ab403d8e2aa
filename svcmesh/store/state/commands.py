"""Commands: what is written into the log, and what the state machine answers.

A command is msgpack `[kind, wall-clock milliseconds, body]`, and from level `levels.MARKS` on the
accessor of the token that it is for, which is empty without one. The clock is the proposer's: the
state machine has none of its own, or servers would disagree. An answer is `["ok", value]` or
`["error", text]`; both travel from server to server.
"""

from collections.abc import Callable
from enum import StrEnum
from typing import Any, Final, NamedTuple, get_args

import msgspec

from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc.packing import pack, reader_of

CommandAnswer = list[Any]

Decoded = Any
"""What msgpack has decoded; whoever takes it looks at its types, or `decode_command` has."""


class CommandError(SvcmeshError):
    """The state machine refused a command; nothing has changed. The text is Consul's."""


class CommandKind(StrEnum):
    """What a command does; its body."""

    SET = "kv.set"
    """key, value, flags"""
    CAS = "kv.cas"
    """key, value, flags, expected index (0: not there); answers whether it was written"""
    SEQUENCE = "kv.sequence"
    """prefix, value, flags, session or empty; answers the key that was made"""
    PRUNE_SEQUENCES = "sequences.prune"
    """empty; from now on, counters of deleted keys are dropped (`sequences.py`)"""
    LOCK = "kv.lock"
    """key, value, flags, session; answers whether it holds the lock now"""
    UNLOCK = "kv.unlock"
    """key, value, flags, session; answers whether it held the lock"""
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
    """id, whether its locks are delayed"""
    SESSION_LOSE = "session.lose"
    """the same for one whose holder may be well elsewhere: its keys stay, whatever its behavior"""
    AUTOPILOT_SET = "autopilot.set"
    """settings, expected index or None; answers whether they were written"""
    ACCESS_SET = "access.set"
    """a packed record (`svcmesh.acl.records`), the index of the one before it (0: there is none);
    answers the index of the change, 0 if another is there"""
    ACCESS_DELETE = "access.delete"
    """kind of records, their ids; answers whether any was there"""
    ACCESS_BOOTSTRAP = "access.bootstrap"
    """a packed token, the index of the first one before it (0: there is none); answers the same"""
    ACCESS_MADE = "access.made"
    """the digest of the secret of a token that the configuration has; see `initial_tokens_component.py`"""
    RESTORE_BEGIN = "restore.begin"
    """an id of the restoration"""
    RESTORE_PART = "restore.part"
    """id, bytes"""
    RESTORE_END = "restore.end"
    """id; everything is replaced"""
    RESTORE_ABOVE = "restore.above"
    """the same, and the next index is above all that were restored"""
    RESTORE_MOVED = "restore.moved"
    """id, the edition of `cutover_component.py`: the same, and from now on this store counts; answers
    the new edition"""
    MESH_CHANGE = "mesh.change"
    """packed records (`svcmesh.mesh.records`), keys of those to delete, and keys with the index
    that the caller has seen of each (0: it is not there); answers the index of the change, 0 if one
    of these is another by now"""
    COUNTS_SET = "counts.set"
    """the edition that was seen, the phase that follows; answers the new edition"""
    COUNTS_CLOSE = "counts.close"
    """the edition that was seen: the store takes no writes any more"""


Operation = tuple[str, str, bytes, int, int, str]
"""One of a transaction, see `transactions.py`."""


class _PackedSession(NamedTuple):
    """As `Session.pack` has it."""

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
    """Those of older releases have none."""


_READERS: Final[dict[str, tuple[CommandKind, Callable[[msgspec.Raw], Decoded]]]] = {
    kind.value: (kind, reader_of(body))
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
        CommandKind.ACCESS_MADE: tuple[str],
        CommandKind.RESTORE_BEGIN: tuple[str],
        CommandKind.RESTORE_PART: tuple[str, bytes],
        CommandKind.RESTORE_END: tuple[str],
        CommandKind.RESTORE_ABOVE: tuple[str],
        CommandKind.RESTORE_MOVED: tuple[str, int],
        CommandKind.COUNTS_SET: tuple[int, str],
        CommandKind.COUNTS_CLOSE: tuple[int],
        CommandKind.MESH_CHANGE: tuple[bytes, list[tuple[str, str]], list[tuple[str, str, int]]],
    }.items()
}
"""What is in a body. A stranger's must not get further: what is once in the state is in every
server's. All releases in a group refuse the same, or their states would differ."""


class _Entry(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """A command as it stands in the log."""

    kind: str
    wall_ms: Any
    body: msgspec.Raw
    accessor: str | None = None


_read_entry: Final = msgspec.msgpack.Decoder(_Entry).decode


def encode_command(
    kind: CommandKind, body: object, *, wall_ms: int, accessor: str | None = None
) -> bytes:
    """As it stands in the log; `accessor` is that of the token that it is for, if it says so."""
    if accessor is None:
        return pack([kind, wall_ms, body])
    return pack([kind, wall_ms, body, accessor])


def decode_command(data: bytes) -> tuple[CommandKind, int, Decoded, str | None]:
    """Read what `encode_command` of this or an older version wrote: kind, time, body, accessor.

    Raises:
        CommandError: It is none that this version knows.
    """
    try:
        entry = _read_entry(data)
        kind, read = _READERS[entry.kind]
        return kind, int(entry.wall_ms), read(entry.body), entry.accessor
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        raise CommandError(f"a command that this version does not know: {error}") from error


def is_transaction(body: Decoded) -> bool:
    """Whether it is a list of operations."""
    types = get_args(Operation)
    return isinstance(body, list) and all(
        isinstance(each, list) and tuple(map(type, each)) == types for each in body
    )
