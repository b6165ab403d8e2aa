"""The wire format of summary messages: a type byte, then a msgpack array.

Every message includes its sender's WAN name, because a stream's source address cannot be used to
reply.

| type | fields after the sender | meaning |
| --- | --- | --- |
| 0 | hash | the hash of the sender's positions, sent about once a second |
| 1 | positions | the reply if the hashes differ |
| 2 | positions | a request for the changes after these positions |
| 3 | datacenter, generation, after, through, latest, relay flag, changes | a range of changes |

A position is [datacenter, generation, through]. A change is [service, instances, healthy, version,
sequence].
"""

from typing import Annotated, Any, Final, NamedTuple

import msgpack
from msgspec import Meta, Struct
from msgspec.structs import astuple, replace

from svcmesh.cluster.wan.summaries.table import NAME_BYTES_MAX, Change, Entry
from svcmesh.errors import DecodeError
from svcmesh.lib.msgpack_decoding import unpack_msgpack_untrusted
from svcmesh.net.rpc.bodies import read_untrusted

SUMMARY_BYTE: Final = 0x82
"""The first byte of every message, distinct from Serf's types and the LAN catalog's."""

POSITIONS_MAX: Final = 1024
CHANGES_MAX: Final = 8192

Name = Annotated[str, Meta(min_length=1)]
Number = Annotated[int, Meta(ge=0)]


class Position(NamedTuple):
    """How much of one datacenter's service summary a server has received.

    The server has all changes of `generation` up to sequence number `through`.
    """

    datacenter: Name
    generation: Number
    through: Number


_Positions = Annotated[tuple[Position, ...], Meta(max_length=POSITIONS_MAX)]


class Hello(Struct, frozen=True, array_like=True):
    """A hash of how much of each service summary the sender has, which starts a comparison."""

    hash: Number


class Positions(Struct, frozen=True, array_like=True):
    """The sender's replication position in each datacenter's service summary.

    It is the reply to a `Hello` whose hash does not match these positions.
    """

    positions: _Positions


class Want(Struct, frozen=True, array_like=True):
    """A request for the service summary changes that follow `positions`."""

    positions: _Positions


class Changes(Struct, frozen=True, array_like=True):
    """A page of changes to one datacenter's service summary.

    It has all changes of `generation` with sequence numbers above `after`, up to `through`.
    """

    datacenter: Name
    generation: Number
    after: Number
    through: Number
    latest: Number
    """The generation's highest sequence number that the sender knows of."""
    is_to_pass_on: bool
    """Whether the receiver should relay the message to the other servers of its datacenter."""
    changes: tuple[Change, ...] = ()


SummaryMessage = Hello | Positions | Want | Changes

_KINDS: Final[tuple[type[SummaryMessage], ...]] = (Hello, Positions, Want, Changes)
_FlatChange = tuple[Name, Number, Number, Number, Number]
_FlatChanges = Annotated[list[_FlatChange], Meta(max_length=CHANGES_MAX)]


def encode(message: SummaryMessage, sender: str) -> bytes:
    """Encode a summary message with its sender's name."""
    fields = astuple(message)
    if isinstance(message, Changes):
        fields = (*fields[:-1], [[name, *entry] for name, entry in message.changes])
    packed: bytes = msgpack.packb([_KINDS.index(type(message)), sender, *fields])
    return bytes((SUMMARY_BYTE,)) + packed


def decode_untrusted(payload: bytes) -> tuple[str, SummaryMessage]:
    """Return a payload's sender and message. Raise DecodeError if it is malformed."""
    if not payload or payload[0] != SUMMARY_BYTE:
        raise DecodeError("summary-type")
    try:
        # Every string in a message is a name.
        body = unpack_msgpack_untrusted(
            memoryview(payload)[1:], strict_map_key=False, max_str_len=NAME_BYTES_MAX
        )
    except ValueError as error:
        raise DecodeError("summary-form", str(error)) from error
    match body:
        case [3, sender, *fields, changes]:
            sender, message = _read(sender, fields, Changes)
            message = replace(message, changes=_changes(changes))
            if not message.generation or not message.after <= message.through <= message.latest:
                raise DecodeError("summary-form", "invalid generation or sequence range")
            return sender, message
        case [int(0 | 1 | 2) as kind, sender, *fields]:
            sender, message = _read(sender, fields, _KINDS[kind])
            return sender, message
        case _:
            raise DecodeError("summary-form", "not a message")


def _read(sender: object, fields: list[Any], kind: type[SummaryMessage]) -> Any:  # noqa: ANN401 -- name and `kind`
    return read_untrusted([sender, fields], tuple[Name, kind], "summary-form")  # type: ignore[valid-type]  # made here


def _changes(packed: object) -> tuple[Change, ...]:
    flat = read_untrusted(packed, _FlatChanges, "summary-form")
    found = tuple((name, Entry(*entry)) for name, *entry in flat)
    sequences = [entry.sequence for _, entry in found]
    if sequences != sorted(set(sequences)):
        raise DecodeError("summary-form", "service summary changes are out of order")
    return found
