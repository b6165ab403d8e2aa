"""A size-limited dictionary, and rate limiting of repeated messages."""

from collections import OrderedDict
from collections.abc import Hashable
from math import inf
from typing import Final, TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

KEYS_MAX: Final = 256


class BoundedDict(OrderedDict[K, V]):
    """A dictionary that evicts the least recently set entry when it exceeds its size limit."""

    def __init__(self, size_max: int) -> None:
        super().__init__()
        self._size_max = size_max

    def __setitem__(self, key: K, value: V) -> None:
        super().__setitem__(key, value)
        self.move_to_end(key)
        if len(self) > self._size_max:
            del self[next(iter(self))]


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
