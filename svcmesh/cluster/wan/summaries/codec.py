"""The messages about summaries: a byte, then a msgpack array.

Every message names its sender in the WAN pool: a stream comes from where nobody can be answered.

| first | rest, after the sender | what |
| --- | --- | --- |
| 0 | hash | a peer's hash of all its positions, about once a second |
| 1 | positions | the answer of who has another hash |
| 2 | positions | please send what comes after these |
| 3 | data center, generation, after, through, latest, is to pass on, changes | all between |

A position is [data center, generation, through], a change [service, instances, healthy, version,
sequence].
"""

from typing import Annotated, Any, Final, NamedTuple

import msgpack
from msgspec import Meta, Struct
from msgspec.structs import astuple, replace

from svcmesh.cluster.wan.summaries.table import NAME_BYTES_MAX, Change, Entry
from svcmesh.errors import DecodeError
from svcmesh.net.rpc.bodies import read_untrusted

SUMMARY_BYTE: Final = 0x82
"""The first of every message: outside of Serf's types, and not the LAN catalog's."""

POSITIONS_MAX: Final = 1024
CHANGES_MAX: Final = 8192

Name = Annotated[str, Meta(min_length=1)]
Number = Annotated[int, Meta(ge=0)]


class Position(NamedTuple):
    """How far somebody is with the summary of one data center."""

    datacenter: Name
    generation: Number
    through: Number


_Positions = Annotated[tuple[Position, ...], Meta(max_length=POSITIONS_MAX)]


class Hello(Struct, frozen=True, array_like=True):
    """Have you got the same?"""

    hash: Number


class Positions(Struct, frozen=True, array_like=True):
    """No: this is how far we are."""

    positions: _Positions


class Want(Struct, frozen=True, array_like=True):
    """Please send what comes after these."""

    positions: _Positions


class Changes(Struct, frozen=True, array_like=True):
    """Every change of a generation above `after`, up to `through`."""

    datacenter: Name
    generation: Number
    after: Number
    through: Number
    latest: Number
    """How far the sender knows the generation to go."""
    is_to_pass_on: bool
    """To the other servers of the receiver's data center."""
    changes: tuple[Change, ...] = ()


SummaryMessage = Hello | Positions | Want | Changes

_KINDS: Final[tuple[type[SummaryMessage], ...]] = (Hello, Positions, Want, Changes)
_FlatChange = tuple[Name, Number, Number, Number, Number]
_FlatChanges = Annotated[list[_FlatChange], Meta(max_length=CHANGES_MAX)]


def encode(message: SummaryMessage, sender: str) -> bytes:
    """One message as a payload."""
    fields = astuple(message)
    if isinstance(message, Changes):
        fields = (*fields[:-1], [[name, *entry] for name, entry in message.changes])
    packed: bytes = msgpack.packb([_KINDS.index(type(message)), sender, *fields])
    return bytes((SUMMARY_BYTE,)) + packed


def decode_untrusted(payload: bytes) -> tuple[str, SummaryMessage]:
    """Who says what.

    Raises:
        DecodeError: It is no such message.
    """
    if not payload or payload[0] != SUMMARY_BYTE:
        raise DecodeError("summary-type")
    try:
        # All text in it is names.
        body = msgpack.unpackb(
            memoryview(payload)[1:], strict_map_key=False, max_str_len=NAME_BYTES_MAX
        )
    except (ValueError, TypeError, msgpack.UnpackException, RecursionError) as error:
        # TypeError: a map with a key that Python cannot hash.
        raise DecodeError("summary-form", str(error)) from error
    match body:
        case [3, sender, *fields, changes]:
            sender, message = _read(sender, fields, Changes)
            message = replace(message, changes=_changes(changes))
            if not message.generation or not message.after <= message.through <= message.latest:
                raise DecodeError("summary-form", "changes of no generation")
            return sender, message
        case [0 | 1 | 2 as kind, sender, *fields]:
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
        raise DecodeError("summary-form", "changes out of order")
    return found
