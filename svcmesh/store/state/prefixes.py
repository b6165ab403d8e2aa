"""Caches the index of the last change under each KV prefix, computed on first use."""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from msgspec import Struct

PREFIXES_MAX: Final = 1024
"""The least recently used prefixes are evicted, and recomputed when needed."""
PREFIX_BYTES_MAX: Final = 4 * 1024 * 1024
"""The limit on the total length of the cached prefixes."""


class PrefixIndex(Struct):
    """The last change index of one prefix. It is also updated during the initial scan."""

    index: int = 0
    is_complete: bool = False


class PrefixIndexes:
    """An LRU cache of the index of the last change under each KV prefix."""

    def __init__(self) -> None:
        self._counted: OrderedDict[str, PrefixIndex] = OrderedDict()
        self._lengths: dict[int, int] = {}
        """The number of cached prefixes, by length."""
        self._bytes = 0

    def get(self, prefix: str) -> PrefixIndex:
        """Return the cache entry for `prefix`, creating it if needed.

        If the entry is not `is_complete`, the caller must scan the keys to compute its index.
        """
        counted = self._counted.get(prefix)
        if counted is None:
            counted = self._counted[prefix] = PrefixIndex()
            self._lengths[len(prefix)] = self._lengths.get(len(prefix), 0) + 1
            self._bytes += len(prefix)
            while len(self._counted) > PREFIXES_MAX or (
                self._bytes > PREFIX_BYTES_MAX and len(self._counted) > 1
            ):
                self._evict_oldest()
        else:
            self._counted.move_to_end(prefix)
        return counted

    def is_current(self, prefix: str, counted: PrefixIndex) -> bool:
        """Return whether `counted` is still the cached entry for `prefix`.

        An evicted entry is no longer updated when keys change.
        """
        return self._counted.get(prefix) is counted

    def record(self, keys: Iterable[str], index: int) -> None:
        """Record that `keys` changed at `index`, in every cached prefix that contains one."""
        if not self._counted:
            return
        for key in keys:
            for length in self._lengths:
                counted = self._counted.get(key[:length])
                if counted is not None:
                    counted.index = index

    def record_where(self, has_changed: Callable[[str], bool], index: int) -> None:
        """Set the index of every cached prefix for which `has_changed` returns True.

        Use this when too many keys have changed to check them individually.
        """
        for prefix, counted in self._counted.items():
            if has_changed(prefix):
                counted.index = index

    def _evict_oldest(self) -> None:
        prefix, _ = self._counted.popitem(last=False)
        self._bytes -= len(prefix)
        self._lengths[len(prefix)] -= 1
        if not self._lengths[len(prefix)]:
            del self._lengths[len(prefix)]
