"""msgpack message bodies, compatible with memberlist and Serf (gossip protocol, 3).

`pack` writes the old msgpack formats (no str8 or bin), and callers pass dicts with sorted keys.
Decoding validates every field, with one converter per field type as in the table of section 3.2.
Like current upstream versions, it also accepts text in the bin formats, which msgpack's raw mode
(required by section 3.3) does not distinguish.
"""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec
from msgpack import Packer, Unpacker, unpackb

from gossip.errors import DecodeError
from gossip.wire import limits, reasons

pack: Final[Callable[[object], bytes]] = Packer(
    use_bin_type=False, unicode_errors="surrogateescape"
).pack
"""Encodes a value as msgpack. Surrogate escapes are written as the original bytes.

The packer is shared because each new one allocates a buffer. It has no state between calls.
"""

_skip_object: Final = msgspec.msgpack.Decoder(msgspec.Raw).decode


def unpack_untrusted(data: bytes) -> object:
    """Decode the first msgpack object in `data`, ignoring any trailing bytes.

    Raises:
        DecodeError: The object is invalid or truncated, or exceeds a limit.
    """
    try:
        value: object = unpackb(
            _first_object(data),
            raw=True,
            strict_map_key=False,
            max_array_len=limits.ARRAY_ITEMS_MAX,
        )
    except Exception as error:  # msgpack's decoding errors have no common base class
        raise DecodeError(reasons.BAD_BODY, repr(error)) from error
    return value


def _first_object(data: bytes) -> bytes:
    """Return the bytes of the first msgpack object, or raise an exception if it is incomplete.

    Decoding allocates each array at its declared length, even if the items are missing. Skipping
    over the object allocates nothing.
    """
    try:
        _skip_object(data)
    except msgspec.DecodeError:
        # msgspec skips much faster than msgpack, but rejects trailing bytes.
        unpacker = new_unpacker(max(len(data), 1))
        unpacker.feed(data)
        unpacker.skip()
        return data[: unpacker.tell()]
    return data


def new_unpacker(buffer_bytes_max: int) -> Unpacker:
    """Create a streaming msgpack decoder with this package's settings and limits."""
    return Unpacker(
        raw=True,
        strict_map_key=False,
        max_buffer_size=buffer_bytes_max,
        max_array_len=limits.ARRAY_ITEMS_MAX,
    )


def fields_untrusted(body: object, names: tuple[bytes, ...]) -> Sequence[object]:
    """Return the values of the fields `names` in order, with None for missing ones.

    `body` is a map, or an array in the order of `names`. Extra keys and items are ignored.

    Raises:
        DecodeError: `body` is neither a map nor an array.
    """
    if type(body) is dict:
        return [*map(body.get, names)]
    if type(body) is list:
        return (body + [None] * len(names))[: len(names)]
    raise DecodeError(reasons.BAD_BODY, f"expected a map, got {type(body).__name__}")


def _unsigned(value_max: int) -> Callable[[object], int]:
    def convert(value: object) -> int:
        if type(value) is int and 0 <= value <= value_max:
            return value
        if value is None:
            return 0
        raise DecodeError(reasons.BAD_FIELD, f"not an unsigned integer up to {value_max}")

    return convert


u8: Final = _unsigned(0xFF)
u16: Final = _unsigned(0xFFFF)
u32: Final = _unsigned(0xFFFF_FFFF)
u64: Final = _unsigned(0xFFFF_FFFF_FFFF_FFFF)


def i64(value: object) -> int:
    """Validate a signed 64-bit integer field. nil becomes 0."""
    if type(value) is int and -(1 << 63) <= value < 1 << 63:
        return value
    if value is None:
        return 0
    raise DecodeError(reasons.BAD_FIELD, "not a signed integer")


def flag(value: object) -> bool:
    """Validate a bool field. 0 and 1 are also accepted, and nil becomes False."""
    if value is True or value is False:
        return value
    if value is None:
        return False
    if type(value) is int and value in (0, 1):
        return value == 1
    raise DecodeError(reasons.BAD_FIELD, "not a bool")


def real(value: object) -> float:
    """Validate a float field. Integers, NaN and infinities are accepted; nil becomes 0."""
    if type(value) is float:
        return value
    if type(value) is int:
        return float(value)
    if value is None:
        return 0.0
    raise DecodeError(reasons.BAD_FIELD, "not a number")


def text(value: object) -> str:
    """Decode a string field. Invalid UTF-8 becomes surrogate escapes, and nil becomes ""."""
    if type(value) is bytes:
        return value.decode("utf-8", "surrogateescape")
    if value is None:
        return ""
    raise DecodeError(reasons.BAD_FIELD, "not text")


def blob(value: object) -> bytes:
    """Validate a bytes field. An array of byte values is also accepted; nil becomes empty."""
    return nullable_blob(value) or b""


def nullable_blob(value: object) -> bytes | None:
    """Validate a bytes field like `blob`, but return None for nil."""
    if type(value) is bytes or value is None:
        return value
    if type(value) is list:
        try:
            return bytes(value)
        except (TypeError, ValueError) as error:
            raise DecodeError(reasons.BAD_FIELD, "array items are not bytes") from error
    raise DecodeError(reasons.BAD_FIELD, "not bytes")


def items(value: object) -> list[object]:
    """Validate an array field. nil becomes an empty list."""
    if type(value) is list:
        return value
    if value is None:
        return []
    raise DecodeError(reasons.BAD_FIELD, "not an array")
