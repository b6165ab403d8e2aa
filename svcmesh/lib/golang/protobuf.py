"""Protocol Buffers in bytes: the two kinds of fields that xDS and health checks have.

The messages are few and small; generated classes for them would be some 500 files. No I/O.
"""

from collections.abc import Iterator
from typing import Final

from svcmesh.errors import SvcmeshError

NUMBER: Final = 0
BYTES: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}
"""Sizes by wire type of what is passed over."""

VARINT_BYTES_MAX: Final = 10


class MessageError(SvcmeshError):
    """Bytes that are no message."""


def number(field: int, value: int) -> bytes:
    """Write a field with a number; zero too, where it is to be there."""
    return _varint(field << 3 | NUMBER) + _varint(value)


def message(field: int, *parts: bytes) -> bytes:
    """Write a field that holds a message, given by its fields."""
    content = b"".join(parts)
    return _varint(field << 3 | BYTES) + _varint(len(content)) + content


def text(field: int, value: str) -> bytes:
    """Write a field with a text; the empty one too, where it is to be there."""
    return message(field, value.encode())


def fields_untrusted(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield number and value of each field; messages and texts are bytes.

    Raises:
        MessageError: It is no message. What came before the fault has been yielded.
    """
    at = 0
    while at < len(data):
        tag, at = _read_varint(data, at)
        field, kind = tag >> 3, tag & 7
        if kind == NUMBER:
            value, at = _read_varint(data, at)
            yield field, value
            continue
        if kind == BYTES:
            size, at = _read_varint(data, at)
        elif kind in _FIXED_BYTES:
            size = _FIXED_BYTES[kind]
        else:
            raise MessageError(f"field {field} has the unknown wire type {kind}")
        if size > len(data) - at:
            raise MessageError(f"field {field} is cut off")
        if kind == BYTES:
            yield field, data[at : at + size]
        at += size


def inside_untrusted(data: bytes, *path: int) -> Iterator[bytes]:
    """Yield the fields at the end of a path of fields.

    Raises:
        MessageError: There is no message on the way.
    """
    first, *rest = path
    for field, value in fields_untrusted(data):
        if field == first and isinstance(value, bytes):
            if rest:
                yield from inside_untrusted(value, *rest)
            else:
                yield value


def text_untrusted(data: bytes, *path: int) -> str:
    """The first text at the end of a path of fields; empty: there is none.

    Raises:
        MessageError: There is no message on the way.
    """
    return next(inside_untrusted(data, *path), b"").decode("utf-8", "replace")


def _varint(value: int) -> bytes:
    if value < 0x80:
        return bytes((value,))
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    value = 0
    for place, byte in enumerate(data[at : at + VARINT_BYTES_MAX]):
        value |= (byte & 0x7F) << 7 * place
        if byte < 0x80:
            return value, at + place + 1
    raise MessageError("a number is cut off")
