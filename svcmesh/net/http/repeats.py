"""Detects repeated requests, so that a cache does not store results that are read only once.

A scan of all services would otherwise fill the HTTP caches, and evict the entries that are in use.
"""

from collections.abc import Hashable


class RepeatFilter:
    """Remembers keys until their values would have filled a cache of `bytes_max`, then restarts.

    It stores only hashes. A collision merely causes a value to be cached early.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._size_bytes = 0
        self._hashes: set[int] = set()

    def note(self, key: Hashable, size_bytes: int) -> bool:
        """Record a request for `key`, and return whether it is a repetition.

        `size_bytes` is the space that the value would occupy in the cache, and must be positive.
        """
        key_hash = hash(key)
        if key_hash in self._hashes:
            return True
        self._size_bytes += size_bytes
        if self._size_bytes > self._bytes_max:
            self._hashes.clear()
            self._size_bytes = size_bytes
        self._hashes.add(key_hash)
        return False
