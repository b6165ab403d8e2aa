"""A checksum at the end of a msgpack file, for content in which one changed bit matters.

A file without a checksum is accepted, because earlier releases wrote none. Damage to the
checksum's tag does not go unnoticed: a msgpack decoder rejects the bytes that remain at the end.
"""

from collections.abc import Callable
from typing import Final
from zlib import crc32

_TAG: Final = b"\ncrc32 "
_TRAILER_BYTES: Final = len(_TAG) + 8


def with_checksum(content: bytes) -> bytes:
    """Return `content` followed by its checksum."""
    return b"%s%s%08x" % (content, _TAG, crc32(content))


def verified[T](parse: Callable[[bytes], T]) -> Callable[[bytes], T]:
    """Return a parser for the output of `with_checksum`. It raises ValueError on a mismatch."""

    def verify_and_parse(raw: bytes) -> T:
        content, trailer = raw[:-_TRAILER_BYTES], raw[-_TRAILER_BYTES:]
        if not trailer.startswith(_TAG):
            return parse(raw)
        if with_checksum(content) != raw:
            raise ValueError("checksum mismatch")
        return parse(content)

    return verify_and_parse
