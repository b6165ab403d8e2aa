"""A sorted table of KV rows that grows without long pauses."""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from sortedcontainers import SortedList

from svcmesh.store.state.records import Row
from svcmesh.store.state.spans import Span

SHARDS: Final = 64
EVERYTHING: Final = Span()


class _Shard(dict[str, Row]):
    """One shard of the table.

    The garbage collector untracks a plain dict that holds only untracked values, and tracks all of
    it again as a young object on the next insert. A subclass stays out of collections once frozen.
    """

    __slots__ = ()


class RowTable:
    """KV rows by key, in key order. One key range can be hidden from normal reads.

    Resizing a dict of 700,000 keys blocks the event loop for 30 ms. The table therefore has 64
    shards, which resize independently.
    """

    def __init__(self) -> None:
        self._shards = [_Shard() for _ in range(SHARDS)]
        self._keys: SortedList[str] = SortedList()
        self._hidden: Span | None = None

    def __len__(self) -> int:
        return len(self._keys) - (0 if self._hidden is None else self.count(self._hidden))

    def __contains__(self, key: str) -> bool:
        return self.get(key) is not None

    def get(self, key: str) -> Row | None:
        """Return a key's row, or None if it does not exist or is hidden."""
        if self._hidden is not None and self._hidden.contains(key):
            return None
        return self._shards[hash(key) % SHARDS].get(key)

    def peek(self, key: str) -> Row | None:
        """Return a key's row even if it is hidden, or None if it does not exist."""
        return self._shards[hash(key) % SHARDS].get(key)

    def rows(self, keys: Iterable[str]) -> list[Row]:
        """Return the rows of `keys`, including hidden ones. All keys must exist."""
        shards = self._shards
        return [shards[hash(key) % SHARDS][key] for key in keys]

    def __getitem__(self, key: str) -> Row:
        row = self.get(key)
        if row is None:
            raise KeyError(key)
        return row

    def __setitem__(self, key: str, row: Row) -> None:
        """Store a row; its key must not be hidden."""
        shard = self._shards[hash(key) % SHARDS]
        if key not in shard:
            self._keys.add(key)
        shard[key] = row

    def pop(self, key: str) -> Row | None:
        """Remove and return a key's row even if it is hidden. Return None if it does not exist."""
        row = self._shards[hash(key) % SHARDS].pop(key, None)
        if row is not None:
            self._keys.remove(key)
        return row

    def keys(self, span: Span = EVERYTHING, *, with_hidden: bool = False) -> Iterator[str]:
        """Iterate over the keys in a range, in order. The table must not change meanwhile."""
        hidden = self._hidden
        if hidden is None or with_hidden:
            return self._range(span.start, span.end)
        before_end = hidden.start if span.end is None else min(span.end, hidden.start)
        before = self._range(span.start, before_end)
        if hidden.end is None or (span.end is not None and span.end <= hidden.end):
            return before
        return chain(before, self._range(max(span.start, hidden.end), span.end))

    def last_keys(self, span: Span, count: int) -> list[str]:
        """Return the last `count` keys in a range, in order, including hidden ones."""
        start, stop = self._places(span)
        found: list[str] = self._keys[max(start, stop - count) : stop]
        return found

    def count(self, span: Span) -> int:
        """Return the number of keys in a range, including hidden ones."""
        start, stop = self._places(span)
        return stop - start

    def shards(self) -> list[object]:
        """Return the shards that hold the rows."""
        return list(self._shards)

    def hide(self, span: Span) -> None:
        """Hide the rows in a range from normal reads. No other range may be hidden."""
        assert self._hidden is None
        self._hidden = span

    def show(self) -> None:
        """Stop hiding the key range that was passed to `hide`."""
        self._hidden = None

    def _range(self, start: str, end: str | None) -> Iterator[str]:
        found: Iterator[str] = self._keys.irange(start, end, (True, False))
        return found

    def _places(self, span: Span) -> tuple[int, int]:
        end = len(self._keys) if span.end is None else self._keys.bisect_left(span.end)
        return self._keys.bisect_left(span.start), end
