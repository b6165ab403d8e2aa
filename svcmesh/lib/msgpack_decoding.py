"""Decodes msgpack from the network, with time and memory in proportion to its size."""

from typing import Any, Final

import msgpack
from msgspec import Raw
from msgspec.msgpack import Decoder

_skip_value: Final = Decoder(Raw).decode


def unpack_msgpack_untrusted(data: bytes | bytearray | memoryview, **options: Any) -> Any:  # noqa: ANN401 -- any msgpack value
    """Decode exactly one msgpack value. `options` are passed to `msgpack.unpackb`.

    The msgpack library allocates each list at its declared length before it reads any item, so a
    datagram of nested list headers would cost megabytes. This function first checks, without
    allocating, that all declared items are present.

    Raises:
        ValueError: The data is malformed, has trailing bytes, or exceeds a limit in `options`.
    """
    try:
        _skip_value(data)
        return msgpack.unpackb(data, **options)
    except (TypeError, RecursionError, msgpack.UnpackException) as error:
        # TypeError: a map has a key that Python cannot hash.
        raise ValueError(str(error) or type(error).__name__) from error
