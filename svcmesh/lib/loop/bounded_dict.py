"""Memory with a bound, for what is learned while the agent runs."""

from collections import OrderedDict
from collections.abc import Hashable
from math import inf
from typing import Final, TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

KEYS_MAX: Final = 256


class BoundedDict(OrderedDict[K, V]):
    """The latest entries. What is set counts as new, and the oldest makes room."""

    def __init__(self, most: int) -> None:
        """Keep no more than `most`."""
        super().__init__()
        self._most = most

    def __setitem__(self, key: K, value: V) -> None:
        super().__setitem__(key, value)
        self.move_to_end(key)
        if len(self) > self._most:
            del self[next(iter(self))]


class RepeatSuppressor:
    """What was said lately, so that the same is said again only after a while."""

    def __init__(self, repeat_s: float) -> None:
        """Forget what was said after `repeat_s`."""
        self._repeat_s = repeat_s
        self._said_at: BoundedDict[Hashable, float] = BoundedDict(KEYS_MAX)

    def is_due(self, what: Hashable = None, *, now: float) -> bool:
        """Whether to say it now; it counts as said then."""
        if now - self._said_at.get(what, -inf) < self._repeat_s:
            return False
        self._said_at[what] = now
        return True

    def take_back(self, what: Hashable = None) -> bool:
        """Forget that it was said, as it holds no more; whether it was."""
        return self._said_at.pop(what, None) is not None
