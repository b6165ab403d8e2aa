"""Iterates over a point-in-time view of the KV table while the table keeps changing.

Large reads, such as writing a snapshot, proceed in batches between other work. An entry that has
not been reached yet is saved just before it changes, so only changed entries cost memory.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from sortedcontainers import SortedDict

from svcmesh.store.state.records import Row
from svcmesh.store.state.spans import Span, after, below
from svcmesh.store.state.table import RowTable

ENTRIES_PER_PART: Final = 500
ENTRIES_AFTER_SKIP: Final = 4
"""The batch size after a skip, since another may follow soon. It doubles with each batch."""


class SnapshotIterator:
    """Iterates over a table's entries in key order, as they were when it was created.

    The table's owner must report each change before making it.
    """

    def __init__(self, entries: RowTable, span: Span, *, skips: bool) -> None:
        """Iterate over `span`. Set `skips` to start with small batches if `skip` will be used."""
        self._entries = entries
        self._ahead: Span | None = span
        """The range not yet returned, or None when finished."""
        self._before: SortedDict[str, Row | None] | None = None
        """The original rows of changed keys in that range (None: did not exist). Created lazily."""
        self._part_entries = ENTRIES_AFTER_SKIP if skips else ENTRIES_PER_PART
        self._sees_hidden = False

    def record_hide(self) -> None:
        """Note that a recursive delete is about to run, whose keys this iterator must still return.

        A recursive delete hides its keys from readers at once, and removes them from the table
        later. `record_change` must then save their rows.
        """
        self._sees_hidden = True

    def record_change(self, key: str, before: Row | None, *, is_hidden: bool = False) -> None:
        """Save the row `before` of a key that is about to change, if the key is still ahead.

        `is_hidden` marks the removal of a key that a recursive delete has already hidden. That
        matters only if this iterator was created before the delete.
        """
        if is_hidden and not self._sees_hidden:
            return
        if self._ahead is not None and self._ahead.contains(key):
            if self._before is None:
                self._before = SortedDict()
            self._before.setdefault(key, before)

    def batches(self) -> Iterator[list[Row]]:
        """Yield the original entries in batches. The table may change between batches."""
        entries = self._entries
        for keys, before in self._batches():
            if before:
                rows = (before[key] if key in before else entries.peek(key) for key in keys)
                part = [row for row in rows if row is not None]
            else:
                part = entries.rows(keys)
            if part:
                yield part

    def names(self) -> Iterator[list[str]]:
        """Yield the original keys in batches. The table may change between batches."""
        for keys, before in self._batches():
            part = [key for key in keys if before.get(key, key) is not None] if before else keys
            if part:
                yield part

    def skip(self, prefix: str) -> None:
        """Skip past the keys under `prefix`. The last batch must not have gone beyond them."""
        prefix_end = below(prefix).end
        self._part_entries = ENTRIES_AFTER_SKIP
        if self._ahead is not None:
            self._continue_from(prefix_end)

    def _batches(self) -> Iterator[tuple[list[str], dict[str, Row | None]]]:
        """Yield batches of sorted keys, each with the original rows of those that have changed."""
        while self._ahead is not None:
            limit, ahead = self._part_entries, self._ahead
            self._part_entries = min(ENTRIES_PER_PART, 2 * limit)
            keys = list(islice(self._entries.keys(ahead, with_hidden=self._sees_hidden), limit))
            end, before = keys[-1] if len(keys) == limit else None, dict[str, Row | None]()
            if self._before is not None:
                changed = list(islice(self._before.irange(ahead.start), limit))
                if len(changed) == limit and (end is None or changed[-1] < end):
                    # Stop where both lists are still complete.
                    end = changed[-1]
                before = {k: self._before.pop(k) for k in changed if end is None or k <= end}
                keys = [k for k in sorted({*keys, *before}) if end is None or k <= end]
            self._continue_from(None if end is None else after(end))
            yield keys, before

    def _continue_from(self, start: str | None) -> None:
        """Continue from the key `start`, or finish if it is None."""
        assert self._ahead is not None
        end = self._ahead.end
        is_over = start is None or (end is not None and start >= end)
        self._ahead = None if is_over else Span(start or "", end)
