"""The wire: what is said in frames, and frames cut out of the bytes that come.

The package's docstring has the table of frames. Who holds a connection, and what becomes of one
whose peer sends something else, is `connection.py`'s.
"""

import struct
from collections.abc import Generator, Iterator
from itertools import islice
from typing import Any, Final

import msgpack

from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc.packing import pack, read_extension

Body = Any
"""What msgpack carries; methods check what they get."""

LENGTH: Final = struct.Struct(">I")

SMALL_BYTES: Final = 8 * 1024
"""Frames up to this size are unpacked without a look at what is in them."""

LONG_BYTES: Final = 256 * 1024
"""Larger answers are unpacked in steps ..."""
LONG_ITEMS: Final = 5000
"""... and those with a longer list are packed so."""
ITEMS_PER_STEP: Final = 200


class Kind:
    """First element of a frame."""

    CALL: Final = 0
    ANSWER: Final = 1
    ERROR: Final = 2
    NOTE: Final = 3
    ABOUT: Final = 4


class ControlMessage:
    """What is said about the connection itself."""

    HELLO: Final = "hello"
    READY: Final = "ready"
    REFUSED: Final = "refused"
    LEAVING: Final = "leaving"
    TOKEN: Final = "token"  # noqa: S105 -- a word
    SERVER: Final = "server"


_FEW: Final = 16
_SHORT_LIST, _LONGER_LISTS = 0x90, (0xDC, 0xDD)
"""How lists begin in msgpack: those of few values with their number added, or with three bytes and
more."""
_ANSWER_HEAD: Final = bytes((_SHORT_LIST + 3, Kind.ANSWER))


class FrameError(SvcmeshError):
    """What the peer sent is no frame; nothing after it can be made sense of. `reason` is a word."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


def is_long(said: Body) -> bool:
    """Whether there is a long list in it, or in a list of few values there."""
    if not isinstance(said, list | tuple):
        return False
    return len(said) > LONG_ITEMS or (len(said) < _FEW and any(map(is_long, said)))


def pack_in_steps(parts: list[Body]) -> Generator[None, None, bytes]:
    """`pack`; what is in a long list may come and go meanwhile."""
    packed: list[bytes] = []
    yield from _pack_next(parts, packed)
    return b"".join(packed)


def _pack_next(value: Body, packed: list[bytes]) -> Generator[None, None, None]:
    if not is_long(value):
        packed.append(pack(value))
        return
    packed.append(msgpack.Packer().pack_array_header(len(value)))
    if len(value) < _FEW:
        for each in value:
            yield from _pack_next(each, packed)
        return
    ahead = iter(tuple(value))
    while items := list(islice(ahead, ITEMS_PER_STEP)):
        # Without the head of this short list.
        packed.append(pack(items)[1 if len(items) < _FEW else 3 :])
        yield


def pack_about(word: str, text: str = "") -> bytes:
    """Pack a word about the connection, without its length."""
    return pack([Kind.ABOUT, word, text])


def refusal_frame(text: str) -> bytes:
    """Give the bytes that tell somebody who is not let in why."""
    packed = pack_about(ControlMessage.REFUSED, text)
    return LENGTH.pack(len(packed)) + packed


def unpack_untrusted(frame: bytes | bytearray, *, containers_max: int | None) -> Body:
    """Unpack a frame; with `containers_max`, one that has as many lists and maps at the most.

    Raises:
        FrameError: It is not msgpack, or has more.
    """
    try:
        if containers_max is None or len(frame) <= SMALL_BYTES:
            return msgpack.unpackb(frame, strict_map_key=False, ext_hook=read_extension)
        count = containers_max

        def counted(container: Body) -> Body:
            nonlocal count
            count -= 1
            if count < 0:
                raise ValueError("too many lists and maps")
            return container

        return msgpack.unpackb(
            frame,
            strict_map_key=False,
            ext_hook=read_extension,
            list_hook=counted,
            object_hook=counted,
        )
    except (ValueError, TypeError, msgpack.UnpackException):
        # TypeError: a list as the key of a map.
        raise FrameError("frame-unreadable") from None


def is_answer(frame: bytes | bytearray) -> bool:
    """Whether a frame that is not unpacked yet is an answer."""
    return frame.startswith(_ANSWER_HEAD)


def unpack_in_steps(frame: bytes | bytearray) -> Generator[None, None, Body]:
    """Unpack a frame of somebody who may say as much as that.

    Raises:
        FrameError: It is not msgpack.
    """
    unpacker = msgpack.Unpacker(
        strict_map_key=False, ext_hook=read_extension, max_buffer_size=len(frame)
    )
    unpacker.feed(frame)
    try:
        return (yield from _unpack_next(unpacker, frame))
    except (ValueError, TypeError, LookupError, RecursionError, msgpack.UnpackException):
        raise FrameError("frame-unreadable") from None


def _unpack_next(
    unpacker: msgpack.Unpacker, frame: bytes | bytearray
) -> Generator[None, None, Body]:
    """The next value, in steps if it has a long list, or a short one that has."""
    first = frame[unpacker.tell()]
    if not (_SHORT_LIST <= first < _SHORT_LIST + _FEW or first in _LONGER_LISTS):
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
    """Cuts frames of at most `bytes_max` out of what comes, and keeps what is left of it."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.unfinished = bytearray()
        """What there is of a frame that is not whole yet."""

    def clear(self) -> None:
        """Forget what is not whole."""
        self.unfinished = bytearray()

    def feed_untrusted(self, data: bytes) -> Iterator[bytes | bytearray]:
        """Give the frames that `data` completes, to be exhausted before the next call.

        Raises:
            FrameError: A frame is larger than may be; the buffer is of no use any more.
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
