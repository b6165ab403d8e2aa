"""CRC-64 of ECMA-182, by which Consul's servers check their snapshots.

Python has it as the checksum of xz only, inside of the library that its `lzma` is built on. Where
that does not give it away it is reckoned here, at some 10 MB a second.
"""

import ctypes
from collections.abc import Callable
from typing import Final

_POLYNOMIAL: Final = 0xC96C5795D7870F42
_ONES: Final = 2**64 - 1

Crc64 = Callable[[bytes, int], int]
"""Goes on from the checksum of what was before, 0 at first."""


def fastest() -> Crc64:
    """The quickest that there is on this host."""
    try:
        import _lzma

        found = ctypes.CDLL(_lzma.__file__).lzma_crc64
    except (ImportError, OSError, AttributeError):
        return reckoned()
    found.restype = ctypes.c_uint64
    found.argtypes = [ctypes.c_char_p, ctypes.c_size_t, ctypes.c_uint64]
    return lambda data, before: int(found(data, len(data), before))


def reckoned() -> Crc64:
    """In Python, by a table."""
    table = []
    for value in range(256):
        for _ in range(8):
            value = (value >> 1) ^ (_POLYNOMIAL if value & 1 else 0)
        table.append(value)

    def go_on(data: bytes, before: int) -> int:
        value = before ^ _ONES
        for byte in data:
            value = table[(value ^ byte) & 0xFF] ^ (value >> 8)
        return value ^ _ONES

    return go_on
