"""Splits a Consul snapshot into records: a type byte followed by a legacy msgpack value.

Legacy msgpack does not distinguish strings from bytes, so both are decoded as bytes here.
"""

from collections.abc import Iterator
from typing import IO, Any, Final

import msgpack
from msgspec import Struct

from svcmesh.errors import DecodeError

RECORD_BYTES_MAX: Final = 64 * 1024 * 1024
ELEMENTS_MAX: Final = 20_000
"""Maximum length of a list or map, because memory is allocated before the elements are read."""
READ_BYTES: Final = 1024 * 1024
YEAR_1_S: Final = 62_135_596_800
"""Seconds from Go's zero time (year 1) to the Unix epoch."""

Raw = dict[bytes, Any]
Fields = dict[str, Any]


class RawRecord(Struct, frozen=True, gc=False):
    """One snapshot record, with its strings still as bytes."""

    type: int
    value: Any
    """The decoded msgpack value, which is a map for most record types."""
    size_bytes: int


def read_untrusted(state: IO[bytes]) -> Iterator[RawRecord]:
    """Yield the snapshot header as a record of type -1, then all other records.

    Raises:
        DecodeError: The data is malformed or truncated.
    """
    unpacker = msgpack.Unpacker(
        state,
        raw=True,
        strict_map_key=False,
        read_size=READ_BYTES,
        max_buffer_size=RECORD_BYTES_MAX,
        max_array_len=ELEMENTS_MAX,
        max_map_len=ELEMENTS_MAX,
    )
    kind, began_at = -1, 0
    try:
        while True:
            value = unpacker.unpack()
            yield RawRecord(kind, value, unpacker.tell() - began_at)
            began_at = unpacker.tell()
            head = unpacker.read_bytes(1)
            if not head:
                return
            kind = head[0]
    except msgpack.OutOfData:
        raise DecodeError("consul-state", "the snapshot is truncated") from None
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        text = str(error) or type(error).__name__
        raise DecodeError("consul-state", f"a record of type {kind}: {text}") from error


def decode_strings(value: Any) -> Any:  # noqa: ANN401 -- whatever was decoded
    """Return a copy of `value` with all bytes decoded to strings, replacing invalid UTF-8."""
    # A msgpack round trip takes a tenth of the time of a traversal in Python.
    packed = msgpack.packb(value, use_bin_type=False)
    return msgpack.unpackb(packed, unicode_errors="replace", strict_map_key=False)


def without_nil(value: Any) -> Any:  # noqa: ANN401 -- whatever was decoded
    """Remove None values from nested maps, because request bodies omit those fields."""
    if isinstance(value, dict):
        return {name: without_nil(inner) for name, inner in value.items() if inner is not None}
    return value


def go_time_ns(raw: bytes | None) -> int:
    """Decode Go's binary time format to nanoseconds since 1970, or 0 if unset or earlier."""
    if not raw:
        return 0
    seconds = int.from_bytes(raw[1:9], "big", signed=True) - YEAR_1_S
    return max(0, seconds * 10**9 + int.from_bytes(raw[9:13], "big"))
