"""The encoding of commands in the Raft log and in RPCs, and of the state machine's responses.

A log entry is the msgpack array `[kind, wall-clock milliseconds, body]`. From cluster version
`KEY_AUDIT` on, it also has the accessor ID of the requesting token, or an empty string. The time
comes from the proposer, because servers would diverge if the state machine read a clock. An agent
forwards a command to the leader as `[kind, body]`.
"""

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, Final

import msgspec

from svcmesh.net.rpc.packing import Packed, pack
from svcmesh.store.state.commands import AnyCommand, Command, CommandError
from svcmesh.store.state.request import declared

COMMANDS: Final[Mapping[str, type[AnyCommand]]] = declared(Command)
"""Every command type, by its name on the wire."""

CommandAnswer = list[Any]
"""The state machine's response to a command: `["ok", result]` or `["error", text]`."""

_MALFORMED: Final = (ValueError, TypeError, KeyError, RecursionError)


class _Entry(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    kind: str
    wall_ms: Any
    body: msgspec.Raw
    accessor: str | None = None


_read_entry: Final = msgspec.msgpack.Decoder(_Entry).decode
_read_forwarded: Final = msgspec.msgpack.Decoder(tuple[str, msgspec.Raw]).decode


@cache
def _decoder(kind: str) -> Callable[[Packed], AnyCommand]:
    return COMMANDS[kind].decoder()


def encode_command(command: AnyCommand, *, wall_ms: int, accessor: str | None = None) -> bytes:
    """Encode a command for the Raft log. `accessor` identifies the requesting token, if given."""
    if accessor is None:
        return pack([command.KIND, wall_ms, command.body()])
    return pack([command.KIND, wall_ms, command.body(), accessor])


def decode_command(data: bytes) -> tuple[AnyCommand, int, str | None]:
    """Decode an entry of the Raft log into (command, wall-clock ms, accessor ID).

    Raises:
        CommandError: The command is malformed or unknown to this version.
    """
    try:
        entry = _read_entry(data)
        return _decoder(entry.kind)(entry.body), int(entry.wall_ms), entry.accessor
    except _MALFORMED as error:
        raise _undecodable(error) from error


def command_type(data: bytes) -> type[AnyCommand] | None:
    """Return the type of the command in a log entry, or None, without decoding its body."""
    try:
        return COMMANDS[_read_entry(data).kind]
    except _MALFORMED:
        return None


def encode_forwarded(command: AnyCommand) -> bytes:
    """Encode a command that is forwarded to the leader."""
    return pack([command.KIND, command.body()])


def decode_forwarded_untrusted(data: bytes) -> AnyCommand:
    """Decode a command that another agent has forwarded.

    Raises:
        CommandError: The command is malformed or unknown to this version.
    """
    try:
        kind, body = _read_forwarded(data)
        return _decoder(kind)(body)
    except _MALFORMED as error:
        raise _undecodable(error) from error


def _undecodable(error: Exception) -> CommandError:
    return CommandError(f"this version cannot decode a Raft command: {error!s:.200}")
