"""A minimal Protocol Buffers codec for the varint and length-delimited wire types. No I/O.

xDS and gRPC health checks need only a few small messages, for which generated classes would add
about 500 files.
"""

from collections.abc import Iterator
from typing import Final

from svcmesh.errors import SvcmeshError

NUMBER: Final = 0
BYTES: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}
"""Sizes of the fixed-width wire types, which the decoder skips."""

VARINT_BYTES_MAX: Final = 10


class MessageError(SvcmeshError):
    """The bytes are not a valid Protocol Buffers message."""


def number(field: int, value: int) -> bytes:
    """Encode a varint field. Zero is encoded too, not omitted."""
    return _varint(field << 3 | NUMBER) + _varint(value)


def message(field: int, *parts: bytes) -> bytes:
    """Encode a length-delimited field whose content is the concatenation of `parts`."""
    content = b"".join(parts)
    return _varint(field << 3 | BYTES) + _varint(len(content)) + content


def text(field: int, value: str) -> bytes:
    """Encode a string field. An empty string is encoded too, not omitted."""
    return message(field, value.encode())


def fields_untrusted(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield the number and value of each field, skipping fields of fixed-width types.

    Strings and nested messages are yielded as bytes.

    Raises:
        MessageError: The data is malformed. Fields before the error have already been yielded.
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
            raise MessageError(f"field {field} is truncated")
        if kind == BYTES:
            yield field, data[at : at + size]
        at += size


def nested_fields_untrusted(data: bytes, *path: int) -> Iterator[bytes]:
    """Yield the length-delimited values found by following a path of field numbers.

    Raises:
        MessageError: A message along the path is malformed.
    """
    first, *rest = path
    for field, value in fields_untrusted(data):
        if field == first and isinstance(value, bytes):
            if rest:
                yield from nested_fields_untrusted(value, *rest)
            else:
                yield value


def text_untrusted(data: bytes, *path: int) -> str:
    """Return the first string found by following a path of field numbers, or "".

    Raises:
        MessageError: A message along the path is malformed.
    """
    return next(nested_fields_untrusted(data, *path), b"").decode("utf-8", "replace")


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
    raise MessageError("a varint is truncated or too long")
