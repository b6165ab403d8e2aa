"""Size-limited dictionaries and function caches, and rate limiting of repeated messages.

Their keys often contain text from a request, which can be a megabyte long. Each table therefore
limits the total size of its long keys, as well as the number of its entries.
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable
from functools import lru_cache, wraps
from math import inf
from typing import Final, cast

from msgspec import Struct
from msgspec.structs import astuple

KEYS_MAX: Final = 256
SHORT_KEY_BYTES_MAX: Final = 512
LONG_KEYS_BYTES_MAX: Final = 4 * 1024 * 1024
"""The maximum total size of one table's keys that exceed `SHORT_KEY_BYTES_MAX`."""


def text_size(key: object) -> int:
    """Return the total length of the strings in `key`, including those in tuples and structs."""
    if isinstance(key, (str, bytes)):
        return len(key)
    if isinstance(key, Struct):
        key = astuple(key) if key.__struct_config__.frozen else ()
    return sum(map(text_size, key)) if isinstance(key, tuple) else 0


def bounded_cache[V, **P](size_max: int) -> Callable[[Callable[P, V]], Callable[P, V]]:
    """Return an `lru_cache` decorator for a function whose arguments can be long text.

    The cache is emptied whenever the long arguments that it has stored exceed their limit.
    """

    def decorate(function: Callable[P, V]) -> Callable[P, V]:
        long_bytes = 0

        @lru_cache(size_max)
        @wraps(function)
        def cached(*args: P.args, **kwargs: P.kwargs) -> V:
            nonlocal long_bytes
            if (size := text_size((*args, *kwargs.values()))) > SHORT_KEY_BYTES_MAX:
                long_bytes += size
                if long_bytes > LONG_KEYS_BYTES_MAX:
                    cached.cache_clear()
                    long_bytes = size
            return function(*args, **kwargs)

        return cast("Callable[P, V]", cached)

    return decorate


class BoundedDict[K: Hashable, V](OrderedDict[K, V]):
    """A dictionary that evicts the least recently set entry when it exceeds its size limit."""

    def __init__(self, size_max: int) -> None:
        super().__init__()
        self._size_max = size_max
        self._long_keys: OrderedDict[K, int] = OrderedDict()
        """The sizes of the long keys that were set last. Their entries may have been removed."""
        self._long_bytes = 0

    def __setitem__(self, key: K, value: V) -> None:
        # Avoid measuring a key that is already stored, if none of the stored keys is long.
        is_short = type(key) is int or (not self._long_keys and key in self)
        super().__setitem__(key, value)
        self.move_to_end(key)
        if len(self) > self._size_max:
            del self[next(iter(self))]
        if not is_short and (size := text_size(key)) > SHORT_KEY_BYTES_MAX:
            self._long_bytes += size - self._long_keys.pop(key, 0)
            while self._long_keys and self._long_bytes > LONG_KEYS_BYTES_MAX:
                oldest, oldest_size = self._long_keys.popitem(last=False)
                self._long_bytes -= oldest_size
                self.pop(oldest, None)
            self._long_keys[key] = size


class RepeatSuppressor:
    """Limits each message, identified by a key, to one report every `repeat_s` seconds."""

    def __init__(self, repeat_s: float) -> None:
        self._repeat_s = repeat_s
        self._reported_at: BoundedDict[Hashable, float] = BoundedDict(KEYS_MAX)

    def is_due(self, key: Hashable = None, *, now: float) -> bool:
        """Return whether the message for `key` may be reported now. If so, record the report."""
        if now - self._reported_at.get(key, -inf) < self._repeat_s:
            return False
        self._reported_at[key] = now
        return True

    def reset(self, key: Hashable = None) -> bool:
        """Stop suppressing the message for `key`. Return whether it had been reported."""
        return self._reported_at.pop(key, None) is not None
