"""Key ranges and prefix operations on sorted keys."""

import sys
from bisect import bisect_left
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

LAST: Final = chr(sys.maxunicode)

MANY: Final = 1000
"""With more keys than this, testing each prefix against the keys is faster than the reverse."""


class Span(NamedTuple):
    """A half-open key range: from `start` up to but not including `end`."""

    start: str = ""
    end: str | None = None
    """None means unbounded."""

    def contains(self, key: str) -> bool:
        """Return whether the key is in the range."""
        return key >= self.start and (self.end is None or key < self.end)


def below(prefix: str) -> Span:
    """Return the range of all keys that start with `prefix`."""
    # A string that ends with the highest character has no successor of the same length.
    stem = prefix.rstrip(LAST)
    return Span(prefix, stem[:-1] + chr(ord(stem[-1]) + 1) if stem else None)


def prefixes_of(keys: Iterable[str]) -> Callable[[str], bool]:
    """Return a function that tests whether any of `keys` starts with a given prefix.

    Each test is a binary search. Use this when there are more keys than prefixes to test.
    """
    ordered = sorted(keys)

    def begins_any(prefix: str) -> bool:
        at = bisect_left(ordered, prefix)
        return at < len(ordered) and ordered[at].startswith(prefix)

    return begins_any


def folded(keys: Iterable[str], prefix: str, separator: str) -> Iterable[str]:
    """Truncate each key after the first `separator` that follows `prefix`, and deduplicate."""
    start, size = len(prefix), len(separator)
    return {
        key if (at := key.find(separator, start)) < 0 else key[: at + size]: None for key in keys
    }


def after(key: str) -> str:
    """Return the smallest string that sorts after `key`."""
    return key + "\0"
