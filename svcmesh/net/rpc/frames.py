"""The RPC wire format: packing, unpacking and splitting a byte stream into frames.

The package docstring lists the frame types. `connection.py` handles connections and their errors.
"""

import struct
from collections.abc import Generator, Iterator
from typing import Any, Final

import msgpack
from msgspec import Struct
from msgspec.structs import astuple

from svcmesh.errors import SvcmeshError
from svcmesh.lib.msgpack_decoding import unpack_msgpack_untrusted
from svcmesh.net.rpc.packing import pack, read_extension

Body = Any
"""Any msgpack value. Only the transport and the decoders in `declarations.py` handle it."""

LENGTH: Final = struct.Struct(">I")

SMALL_BYTES: Final = 8 * 1024
"""Frames up to this size are unpacked without counting their lists and maps."""

LONG_BYTES: Final = 256 * 1024
"""Responses larger than this are unpacked incrementally."""
LONG_ITEMS: Final = 64
"""Responses that contain a longer list than this are never packed in one step."""
ITEMS_PER_STEP: Final = 64
PIECE_BYTES: Final = 64 * 1024
"""The most that `pack_in_pieces` copies into one piece from a list or from bytes."""


class FrameType:
    """The type of an RPC frame, which is the first element of its array."""

    CALL: Final = 0
    RESPONSE: Final = 1
    ERROR: Final = 2
    NOTIFICATION: Final = 3
    CONTROL: Final = 4
    PART: Final = 5


class ControlMessage:
    """Names of the control messages that manage an RPC connection."""

    HELLO: Final = "hello"
    CLUSTER: Final = "cluster"
    READY: Final = "ready"
    REFUSED: Final = "refused"
    LEAVING: Final = "leaving"
    TOKEN: Final = "token"  # noqa: S105 -- not a secret
    SERVER: Final = "server"
    PARTS: Final = "parts"
    LARGE: Final = "large"
    CANCEL: Final = "cancel"


_FIXARRAY_SIZES: Final = 16
_FIXARRAY, _LONG_ARRAYS = 0x90, (0xDC, 0xDD)
"""msgpack array markers: fixarray, to which the length is added, and array 16 and array 32."""
_SCALARS: Final = frozenset({str, bytes, int, float, bool, type(None)})
_BIN_32: Final = b"\xc6"
_CALL_PREFIX: Final = bytes((_FIXARRAY + 5, FrameType.CALL))
_RESPONSE_PREFIX: Final = bytes((_FIXARRAY + 3, FrameType.RESPONSE))


class FrameError(SvcmeshError):
    """The peer sent an invalid frame, so the stream is unusable.

    `reason` is a code for the `dropped.REASON` counter.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


def has_long_list(value: Body) -> bool:
    """Return whether `value` is a list of more than `LONG_ITEMS` items, or contains one.

    Only lists of fewer than 16 items are searched for nested lists. Tuples and `array_like` Structs
    count as lists.
    """
    # Every response is searched, and recursion is slower.
    unsearched = [value]
    while unsearched:
        items = _as_packed(unsearched.pop())
        if not isinstance(items, (list, tuple)):
            continue
        if len(items) > LONG_ITEMS:
            return True
        if len(items) < _FIXARRAY_SIZES:
            unsearched += [item for item in items if type(item) not in _SCALARS]
    return False


def _as_packed(value: Body) -> Body:
    """Return the fields of a Struct that is packed as a plain array, or else `value`."""
    if not isinstance(value, Struct):
        return value
    config = value.__struct_config__
    return astuple(value) if config.array_like and config.tag is None else value


def pack_in_pieces(value: Body) -> Iterator[bytes]:
    """Pack a value lazily, so that a slow reader holds one piece instead of a copy of the value.

    Large bytes are yielded as they are. Lists are copied, so they may change between pieces.
    """
    value = _as_packed(value)
    if isinstance(value, bytes) and len(value) > PIECE_BYTES:
        yield from (_BIN_32 + LENGTH.pack(len(value)), value)
    elif isinstance(value, list | tuple):
        items = tuple(value)
        yield msgpack.Packer(buf_size=8).pack_array_header(len(items))
        if len(items) >= _FIXARRAY_SIZES:
            yield from _pack_in_batches(items)
        else:
            for item in items:
                yield from pack_in_pieces(item)
    else:
        yield pack(value)


def _pack_in_batches(items: tuple[Body, ...]) -> Iterator[bytes]:
    """Pack a list's items without its header, and join small batches into one piece.

    Batches stay short even after small items, because the next items may be huge.
    """
    small, size_bytes = list[bytes](), 0
    for start in range(0, len(items), ITEMS_PER_STEP):
        batch = items[start : start + ITEMS_PER_STEP]
        packed = _pack_if_small(batch)
        if packed is None or size_bytes + len(packed) > PIECE_BYTES:
            yield b"".join(small)
            small, size_bytes = [], 0
        if packed is None:
            for item in batch:
                yield from (one,) if (one := _pack_if_small(item)) else pack_in_pieces(item)
        else:
            # Strip this batch's own array header.
            small.append(packed[1 if len(batch) < _FIXARRAY_SIZES else 3 :])
            size_bytes += len(packed)
    yield b"".join(small)


def _pack_if_small(value: Body) -> bytes | None:
    return packed if len(packed := pack(value)) <= PIECE_BYTES else None


def pack_control(name: str, text: str = "") -> bytes:
    """Pack a control message, without the length prefix."""
    return pack([FrameType.CONTROL, name, text])


def rejection_frame(text: str) -> bytes:
    """Return a complete `refused` frame that tells a peer why its connection is rejected."""
    packed = pack_control(ControlMessage.REFUSED, text)
    return LENGTH.pack(len(packed)) + packed


def unpack_untrusted(frame: bytes | bytearray, *, containers_max: int | None) -> Body:
    """Unpack a frame, limiting its number of lists and maps to `containers_max`.

    The limit does not apply if it is None, or to frames of at most `SMALL_BYTES`.

    Raises:
        FrameError: The frame is not valid msgpack, or exceeds the limit.
    """
    try:
        if containers_max is None or len(frame) <= SMALL_BYTES:
            return unpack_msgpack_untrusted(frame, strict_map_key=False, ext_hook=read_extension)
        count = containers_max

        def count_container(container: Body) -> Body:
            nonlocal count
            count -= 1
            if count < 0:
                raise ValueError("an RPC message has too many lists and maps")
            return container

        return unpack_msgpack_untrusted(
            frame,
            strict_map_key=False,
            ext_hook=read_extension,
            list_hook=count_container,
            object_hook=count_container,
        )
    except ValueError:
        raise FrameError("frame-unreadable") from None


def is_call(frame: bytes | bytearray) -> bool:
    """Return whether a packed frame is a call, without unpacking it."""
    return frame.startswith(_CALL_PREFIX)


def is_response(frame: bytes | bytearray) -> bool:
    """Return whether a packed frame is a successful response, without unpacking it."""
    return frame.startswith(_RESPONSE_PREFIX)


def unpack_incrementally(frame: bytes | bytearray) -> Generator[None, None, Body]:
    """Unpack a large frame from a trusted peer in short steps, without a container limit.

    Raises:
        FrameError: The frame is not valid msgpack.
    """
    unpacker = msgpack.Unpacker(
        strict_map_key=False, ext_hook=read_extension, max_buffer_size=len(frame)
    )
    unpacker.feed(frame)
    try:
        return (yield from _unpack_next(unpacker, frame))
    except ValueError, TypeError, LookupError, RecursionError, msgpack.UnpackException:
        raise FrameError("frame-unreadable") from None


def _unpack_next(
    unpacker: msgpack.Unpacker, frame: bytes | bytearray
) -> Generator[None, None, Body]:
    """Unpack the next value, yielding periodically within long lists."""
    first = frame[unpacker.tell()]
    if not (_FIXARRAY <= first < _FIXARRAY + _FIXARRAY_SIZES or first in _LONG_ARRAYS):
        return unpacker.unpack()
    count, items = unpacker.read_array_header(), list[Body]()
    while len(items) < count:
        if count <= ITEMS_PER_STEP:
            items.append((yield from _unpack_next(unpacker, frame)))
            continue
        items.append(unpacker.unpack())
        if len(items) % ITEMS_PER_STEP == 0:
            yield
    return items


class FrameBuffer:
    """Splits a byte stream into length-prefixed frames of at most `bytes_max` bytes."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.unfinished = bytearray()
        """The bytes received so far of an incomplete frame."""

    def clear(self) -> None:
        """Discard any incomplete frame."""
        self.unfinished = bytearray()

    def feed_untrusted(self, data: bytes) -> Iterator[bytes | bytearray]:
        """Yield the frames that `data` completes. Exhaust the iterator before the next call.

        Raises:
            FrameError: A frame exceeds the size limit. The buffer is unusable afterwards.
        """
        unfinished = self.unfinished
        source: bytes | bytearray = data
        if unfinished:
            unfinished += data
            source = unfinished
        at, size = 0, len(source)
        while size - at >= LENGTH.size:
            (length,) = LENGTH.unpack_from(source, at)
            if length > self._bytes_max:
                raise FrameError("frame-too-large")
            end = at + LENGTH.size + length
            if size < end:
                break
            yield source[at + LENGTH.size : end]
            at = end
        if source is unfinished:
            del unfinished[:at]
        else:
            unfinished += data[at:]
