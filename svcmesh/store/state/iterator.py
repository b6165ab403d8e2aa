"""Walks over a state that goes on changing, and sees it as it was when the walk began.

Whoever reads much of it, as the writer of a snapshot does, takes one part after another between
other work. What is about to change and was not reached yet is set aside first, so a walk costs
memory only for that.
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
"""In the next part, and twice as many in each one after it: another skip may follow soon."""


class SnapshotIterator:
    """One walk over the entries of a table, in order. The owner tells it of changes."""

    def __init__(self, entries: RowTable, span: Span, *, skips: bool = False) -> None:
        """`skips`: whoever walks will leave much out."""
        self._entries = entries
        self._ahead: Span | None = span
        """What has not been handed out; None: all has."""
        self._before: SortedDict[str, Row | None] | None = None
        """Keys ahead that have changed: what they were, None for nothing. Made for the first."""
        self._part_entries = ENTRIES_AFTER_SKIP if skips else ENTRIES_PER_PART
        self._sees_hidden = False

    def note_hidden(self) -> None:
        """Entries are about to be hidden: this walk still sees them."""
        self._sees_hidden = True

    def note_change(self, key: str, before: Row | None, *, is_hidden: bool = False) -> None:
        """A key is about to be another."""
        if is_hidden and not self._sees_hidden:
            return
        if self._ahead is not None and self._ahead.holds(key):
            if self._before is None:
                self._before = SortedDict()
            self._before.setdefault(key, before)

    def parts(self) -> Iterator[list[Row]]:
        """The entries as they were, part after part; changes may come between two of them."""
        entries = self._entries
        for keys, before in self._parts():
            if before:
                rows = (before[key] if key in before else entries.peek(key) for key in keys)
                part = [row for row in rows if row is not None]
            else:
                part = entries.rows(keys)
            if part:
                yield part

    def names(self) -> Iterator[list[str]]:
        """The same, but for their keys alone."""
        for keys, before in self._parts():
            part = [key for key in keys if before.get(key, key) is not None] if before else keys
            if part:
                yield part

    def skip(self, prefix: str) -> None:
        """Go on behind the keys that begin so; the last part ended before or among them."""
        behind = below(prefix).end
        self._part_entries = ENTRIES_AFTER_SKIP
        if self._ahead is not None:
            self._go_on_from(behind)

    def _parts(self) -> Iterator[tuple[list[str], dict[str, Row | None]]]:
        """Keys in order, with what those of them were that have changed since."""
        while self._ahead is not None:
            most, ahead = self._part_entries, self._ahead
            self._part_entries = min(ENTRIES_PER_PART, 2 * most)
            keys = list(islice(self._entries.keys(ahead, with_hidden=self._sees_hidden), most))
            end, before = keys[-1] if len(keys) == most else None, dict[str, Row | None]()
            if self._before is not None:
                changed = list(islice(self._before.irange(ahead.start), most))
                if len(changed) == most and (end is None or changed[-1] < end):
                    # Up to where both are known.
                    end = changed[-1]
                before = {k: self._before.pop(k) for k in changed if end is None or k <= end}
                keys = [k for k in sorted({*keys, *before}) if end is None or k <= end]
            self._go_on_from(None if end is None else after(end))
            yield keys, before

    def _go_on_from(self, start: str | None) -> None:
        """`start` is the first key ahead; None: there is none."""
        assert self._ahead is not None
        end = self._ahead.end
        is_over = start is None or (end is not None and start >= end)
        self._ahead = None if is_over else Span(start or "", end)
