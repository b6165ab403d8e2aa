"""The records of a Consul state: one byte for the type, then one value of its old msgpack.

That has one form for texts and bytes. So everything is bytes here, until a field's reader knows.
"""

from collections.abc import Iterator
from typing import IO, Any, Final

import msgpack
from msgspec import Struct

from svcmesh.errors import DecodeError

RECORD_BYTES_MAX: Final = 64 * 1024 * 1024
ELEMENTS_MAX: Final = 20_000
"""Of one list or map: room for them is made before they are read."""
READ_BYTES: Final = 1024 * 1024
YEAR_1_S: Final = 62_135_596_800
"""From the first instant of Go's clock to that of Unix."""

Raw = dict[bytes, Any]
Fields = dict[str, Any]


class RawRecord(Struct, frozen=True, gc=False):
    """One record as it stands in the file."""

    type: int
    value: Any
    """A map, for all that are taken."""
    size_bytes: int


def read_untrusted(state: IO[bytes]) -> Iterator[RawRecord]:
    """The header, which has no type and is given -1, and all records.

    Raises:
        DecodeError: It is no such state, or cut short.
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
        raise DecodeError("consul-state", "it is cut short") from None
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        text = str(error) or type(error).__name__
        raise DecodeError("consul-state", f"a record of type {kind}: {text}") from error


def texts(value: Any) -> Any:  # noqa: ANN401 -- whatever was decoded
    """The same with texts in place of bytes."""
    # Once more through the codec takes a tenth of the time of going over it here.
    packed = msgpack.packb(value, use_bin_type=False)
    return msgpack.unpackb(packed, unicode_errors="replace", strict_map_key=False)


def given(value: Any) -> Any:  # noqa: ANN401 -- likewise
    """Without the fields that are nil: in the bodies of requests these are not there."""
    if isinstance(value, dict):
        return {name: given(inner) for name, inner in value.items() if inner is not None}
    return value


def moment_ns(raw: bytes | None) -> int:
    """A time in nanoseconds since 1970; 0 if none was given."""
    if not raw:
        return 0
    seconds = int.from_bytes(raw[1:9], "big", signed=True) - YEAR_1_S
    return max(0, seconds * 10**9 + int.from_bytes(raw[9:13], "big"))
