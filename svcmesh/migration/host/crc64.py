"""CRC-64 (ECMA-182), which Consul servers use to verify Raft snapshots.

Python has this checksum only inside liblzma. If that library does not export it, a pure Python
version runs at about 10 MB/s.
"""

import ctypes
from collections.abc import Callable
from typing import Final

_POLYNOMIAL: Final = 0xC96C5795D7870F42
_ONES: Final = 2**64 - 1

Crc64 = Callable[[bytes, int], int]
"""Updates a checksum with more data. Start with a checksum of 0."""


def fastest() -> Crc64:
    """Return liblzma's CRC-64 function if it is available, or else the pure Python one."""
    try:
        import _lzma

        found = ctypes.CDLL(_lzma.__file__).lzma_crc64
    except ImportError, OSError, AttributeError:
        return pure_python()
    found.restype = ctypes.c_uint64
    found.argtypes = [ctypes.c_char_p, ctypes.c_size_t, ctypes.c_uint64]
    return lambda data, before: int(found(data, len(data), before))


def pure_python() -> Crc64:
    """Return a table-driven CRC-64 function written in Python."""
    table = []
    for value in range(256):
        for _ in range(8):
            value = (value >> 1) ^ (_POLYNOMIAL if value & 1 else 0)
        table.append(value)

    def update(data: bytes, before: int) -> int:
        value = before ^ _ONES
        for byte in data:
            value = table[(value ^ byte) & 0xFF] ^ (value >> 8)
        return value ^ _ONES

    return update
