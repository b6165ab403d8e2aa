"""The key/value part of the state: keys in order, what was deleted, and a window of history.

What goes over many keys does so in steps (`steps.py`). A great many that are removed at once are
hidden first, and taken out by `tidy` little by little: for whoever reads it is one change.
"""

from bisect import bisect_left
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice, takewhile
from operator import itemgetter
from typing import Final
from weakref import WeakSet

from msgspec import Struct
from sortedcontainers import SortedList

from svcmesh.net.rpc.packing import has_raw_text
from svcmesh.store.state.iterator import SnapshotIterator
from svcmesh.store.state.prefixes import Counted, PrefixIndexes
from svcmesh.store.state.records import CREATE_INDEX, MODIFY_INDEX, SESSION, KvEntry, Row
from svcmesh.store.state.spans import MANY, Span, after, below, folded, prefixes_of
from svcmesh.store.state.steps import Steps, in_order
from svcmesh.store.state.table import RowTable

TOMBSTONES_MAX: Final = 65_536
HISTORY_CHANGES_MAX: Final = 10_000
HISTORY_BYTES_MAX: Final = 32 * 1024 * 1024
CHANGES_MAX: Final = 1000
"""Given at a time, but for those of one index, which are given together."""
DROPPED_MIN: Final = 1000
"""Fewer keys than that are removed right away."""
KEYS_PER_STEP: Final = 200


Change = tuple[int, str, Row | None]
"""The index of a change, its key, and what that was before."""


Changed = tuple[int, str, KvEntry | None]
"""The index of a change, its key, and what that is since."""


class CompactedError(Exception):
    """A revision that is no longer known; `floor` is the first that is."""

    def __init__(self, floor: int) -> None:
        super().__init__(f"history begins at {floor}")
        self.floor = floor


class _Dropped(Struct):
    """Keys that are gone for whoever reads, and not from the tables."""

    span: Span
    index: int
    """At which they went."""
    left: int
    changed_before: int
    """How many changes since `begin` came before."""


class KeySpace:
    """All keys. `index` is that of the last change of any.

    Changes are made between `begin` and either `take_changed` or `undo`.
    """

    def __init__(self) -> None:
        self.index = 0
        self._entries = RowTable()
        self._deleted: OrderedDict[str, int] = OrderedDict()
        """Keys that are gone, and the index at which they went, in the order of deletion. What a
        transaction that failed had brought back stands last."""
        self._deleted_keys: SortedList[str] = SortedList()
        self._forgotten_index = 0
        """Of the last deletion that is not in `_deleted` any more."""
        self._history: deque[Change] = deque()
        """Oldest first."""
        self._history_bytes = 0
        self._history_floor = 0
        self._by_session: dict[str, set[str]] = {}
        self._changes: list[tuple[str, Row | None, int | None]] = []
        """Since `begin`: key, its entry before, and when it had been deleted."""
        self._index_before = 0
        self._dropped: _Dropped | None = None
        self._prefixes = PrefixIndexes()
        self._walks: WeakSet[SnapshotIterator] = WeakSet()
        self.has_raw_names = False
        """Whether there is or was a key that is no UTF-8, of which history may still know."""

    def __len__(self) -> int:
        return len(self._entries)

    # -- reading --------------------------------------------------------------------------------

    def row(self, key: str) -> Row | None:
        """The entry of a key as it is stored: another object after every change."""
        return self._entries.get(key)

    def get(self, key: str) -> KvEntry | None:
        """The entry of a key."""
        row = self._entries.get(key)
        return None if row is None else KvEntry._make(row)

    def below(self, prefix: str) -> Iterator[KvEntry]:
        """The entries whose keys begin so, by key."""
        for key in self._keys_below(prefix):
            yield KvEntry._make(self._entries[key])

    def find_keys(self, prefix: str, separator: str = "") -> Steps[list[str]]:
        """The keys that begin so now; those that go on beyond a separator only up to it, once."""
        found: list[str] = []
        walk = self.walk(prefix, skips=bool(separator))
        for names in walk.names():
            found += folded(names, prefix, separator) if separator else names
            if separator and separator in found[-1][len(prefix) :]:
                walk.skip(found[-1])
            yield
        return found

    def key_index(self, key: str) -> int:
        """The index of the last change of a key; of all keys when it is not there."""
        entry = self._entries.get(key)
        return self.index if entry is None else entry[MODIFY_INDEX]

    def find_prefix_index(self, prefix: str) -> Steps[int]:
        """The index of the last change of any key that begins so; of all keys without any.

        As it is after the last step.
        """
        index = yield from self._find_last_change(prefix)
        has_any = next(self._entries.keys(below(prefix)), None) is not None
        return index if has_any else self.index

    def _find_last_change(self, prefix: str) -> Steps[int]:
        """The index of the last change of any key that begins so, also of one that is gone."""
        while True:
            counted = self._prefixes.get(prefix)
            if not counted.is_whole:
                yield from self._count(prefix, counted)
            if self._prefixes.is_current(prefix, counted):
                counted.is_whole = True
                return counted.index

    def _count(self, prefix: str, counted: Counted) -> Steps[None]:
        ahead: Span | None = below(prefix)
        while ahead is not None:
            keys = list(islice(self._entries.keys(ahead), KEYS_PER_STEP))
            indexes = [self._entries[key][MODIFY_INDEX] for key in keys]
            counted.index = max([counted.index, *indexes])
            ahead = Span(after(keys[-1]), ahead.end) if len(keys) == KEYS_PER_STEP else None
            yield
        ahead = below(prefix)
        while ahead is not None:
            keys = list(islice(_within(self._deleted_keys, ahead), KEYS_PER_STEP))
            counted.index = max([counted.index, *(self._deleted[key] for key in keys)])
            ahead = Span(after(keys[-1]), ahead.end) if len(keys) == KEYS_PER_STEP else None
            yield
        if self._has_dropped(prefix):
            assert self._dropped is not None
            counted.index = max(counted.index, self._dropped.index)

    def held_by(self, session: str) -> Steps[list[str]]:
        """The keys that a session has locked, in order; the state must not change meanwhile."""
        return in_order(self._by_session.get(session, ()))

    def find_locked(self, prefix: str) -> Steps[list[Row]]:
        """The entries below a prefix that sessions have locked, by key, without their values."""
        get = self._entries.get
        locked = {
            key: row
            for keys in self._by_session.values()
            for key in keys
            if key.startswith(prefix) and (row := get(key)) is not None
        }
        found: list[Row] = []
        ahead = iter((yield from in_order(locked)))
        while keys := list(islice(ahead, KEYS_PER_STEP)):
            found += [(key, b"", *locked[key][2:]) for key in keys]
            yield
        return found

    def find_at(self, revision: int, prefix: str, *, is_exact: bool) -> Steps[list[Row]]:
        """The entries of a prefix, or of one key, as they were after an index.

        Raises:
            CompactedError: That is too long ago.
        """
        if revision < self._history_floor:
            raise CompactedError(self._history_floor)
        then: dict[str, Row | None] = {}
        for index, key, before in reversed(self._history):
            if index <= revision:
                break
            if key == prefix if is_exact else key.startswith(prefix):
                then[key] = before
        if is_exact:
            row = then[prefix] if prefix in then else self._entries.get(prefix)
            return [] if row is None else [row]
        changed = sorted(filter(None, then.values()), key=itemgetter(0))
        found: list[Row] = []
        for rows in self.walk(prefix).parts():
            place = bisect_left(changed, rows[-1][0], key=itemgetter(0))
            same = [row for row in rows if row[0] not in then]
            found += sorted(same + changed[:place], key=itemgetter(0))
            del changed[:place]
            yield
        return found + changed

    def find_changes(self, after: int, prefix: str, *, is_exact: bool) -> Steps[list[Changed]]:
        """What has become of a prefix, or of one key, since an index: every change, in order.

        The first ones, if there are many: whoever asks goes on from the last one's index.

        Raises:
            CompactedError: Some may be forgotten.
        """
        if after < self._history_floor:
            if is_exact:
                changed_at = self._last_change(prefix)
            else:
                changed_at = yield from self._find_last_change(prefix)
            if max(changed_at, self._forgotten_index) > after:
                raise CompactedError(self._history_floor)
            return []
        found: list[Changed] = []
        later: dict[str, Row | None] = {}
        for index, key, before in reversed(self._history):
            if index <= after:
                break
            if key == prefix if is_exact else key.startswith(prefix):
                now = later[key] if key in later else self._entries.get(key)
                found.append((index, key, _entry_of(now)))
                later[key] = before
        found.reverse()
        if len(found) > CHANGES_MAX:
            end = found[CHANGES_MAX - 1][0]
            return list(takewhile(lambda change: change[0] <= end, found))
        return found

    def revisions(self, key: str) -> Iterator[tuple[int, Row | None]]:
        """All that is known of what a key is and was, the latest first, and since which index."""
        now = self._entries.get(key)
        for index, name, before in reversed(self._history):
            if name == key:
                yield index, now
                now = before
        if now is not None:
            yield now[MODIFY_INDEX], now

    def _last_change(self, key: str) -> int:
        """The index of the last change of a key, also of one that is gone."""
        if self.has_dropped(key, is_exact=True):
            assert self._dropped is not None
            return self._dropped.index
        row = self._entries.get(key)
        return self._deleted.get(key, 0) if row is None else row[MODIFY_INDEX]

    # -- changing -------------------------------------------------------------------------------

    def begin(self) -> None:
        """Note from now on what changes. All is tidied up first."""
        if self._dropped is not None:
            self.tidy()
        self._changes, self._index_before = [], self.index

    @property
    def has_changed(self) -> bool:
        """Whether anything has since `begin`."""
        return bool(self._changes) or self._dropped is not None

    def take_changed(self) -> list[str]:
        """The keys that have changed since `begin`; the changes stand.

        Without those that went by `drop_below`: `has_dropped` tells of these.
        """
        changes, self._changes = self._changes, []
        if not changes and self._dropped is None:
            return []
        if len(changes) >= HISTORY_CHANGES_MAX and self._history:
            # There is no room for what was before. To take it out one by one takes long.
            self._history_floor = self._history[-1][0]
            self._history.clear()
            self._history_bytes = 0
        index = self.index
        if len(changes) > HISTORY_CHANGES_MAX:
            self._history_floor = index
        for key, before, _ in changes[-HISTORY_CHANGES_MAX:]:
            self._history.append((index, key, before))
            self._history_bytes += _size_bytes(before)
        while len(self._history) > HISTORY_CHANGES_MAX or self._history_bytes > HISTORY_BYTES_MAX:
            self._history_floor, _, old = self._history.popleft()
            self._history_bytes -= _size_bytes(old)
        dropped = self._dropped
        if dropped is not None:
            del changes[dropped.changed_before :]
            if dropped.left > HISTORY_CHANGES_MAX:
                self._history_floor = self.index
            self._prefixes.note_where(self._has_dropped, self.index)
        changed = [key for key, _, _ in changes]
        if len(changed) > MANY:
            self._prefixes.note_where(prefixes_of(changed), self.index)
        else:
            self._prefixes.note(changed, self.index)
        return changed

    def undo(self) -> Steps[None]:
        """Take back everything since `begin`."""
        if self._dropped is not None:
            self._entries.show()
            del self._changes[self._dropped.changed_before :]
            self._dropped = None
        while self._changes:
            if len(self._changes) % KEYS_PER_STEP == 0:
                yield
            key, before, deleted_at = self._changes.pop()
            self._tell_walks(key, self._entries.get(key))
            self._unlink(self._entries.pop(key))
            if before is not None:
                self._entries[key] = before
                self._link(before)
            self._drop_deletion(key)
            if deleted_at is not None:
                self._add_deletion(key, deleted_at)
        self.index = self._index_before

    def put(self, entry: KvEntry) -> None:
        """Store an entry; its `modify_index` is the index of the change."""
        self._note(entry.key, entry.modify_index)
        self._entries[entry.key] = row = entry[:]
        if row[SESSION] or not entry.key.isascii():
            self._link(row)
        if entry.key in self._deleted:
            self._drop_deletion(entry.key)

    def release(self, session: str, *, index: int) -> Steps[list[str]]:
        """Let go of all locks of a session, whose values stay; the keys, in order.

        As if each were put, at a quarter of the time: a session may have ten thousand.
        """
        held = yield from self.held_by(session)
        entries, changes, walks = self._entries, self._changes, tuple(self._walks)
        for number, key in enumerate(held, start=1):
            if number % KEYS_PER_STEP == 0:
                yield
            before = entries[key]
            changes.append((key, before, None))
            for walk in walks:
                walk.note_change(key, before)
            entries[key] = (*before[:SESSION], "", before[CREATE_INDEX], index)
        if held:
            self.index = index
            del self._by_session[session]
        return held

    def delete(self, key: str, *, index: int) -> bool:
        """Remove a key; False when there is none."""
        if key not in self._entries:
            return False
        self._note(key, index)
        self._entries.pop(key)
        self._add_deletion(key, index)
        self._forget_deletions()
        return True

    def delete_all(self, keys: Iterable[str], *, index: int) -> Steps[None]:
        """Remove keys."""
        for number, key in enumerate(keys, start=1):
            self.delete(key, index=index)
            if number % KEYS_PER_STEP == 0:
                yield

    def delete_below(self, prefix: str, *, index: int) -> Steps[list[str]]:
        """Remove every key that begins so; which."""
        gone = list(self._keys_below(prefix))
        yield from self.delete_all(gone, index=index)
        return gone

    def drop_below(self, prefix: str, *, index: int) -> Steps[None]:
        """Remove every key that begins so, as the last change since `begin`.

        Many are out of sight at once, and left to `tidy`.
        """
        span = below(prefix)
        count = self._entries.count(span)
        if count < DROPPED_MIN:
            yield from self.delete_below(prefix, index=index)
            return
        # History has no room for those before.
        last = iter(self._entries.last_keys(span, HISTORY_CHANGES_MAX))
        find = self._entries.peek
        changed_before = len(self._changes)
        while keys := list(islice(last, KEYS_PER_STEP)):
            self._changes += [(key, find(key), None) for key in keys]
            yield
        for walk in self._walks:
            walk.note_hidden()
        self._entries.hide(span)
        self._dropped = _Dropped(span, index, count, changed_before)
        self.index = index

    @property
    def is_tidy(self) -> bool:
        """Whether `tidy` has nothing to do."""
        return self._dropped is None

    def tidy(self, is_over: Callable[[], bool] = lambda: False) -> None:
        """Take what was dropped out of the tables, until `is_over`; the next call goes on."""
        while (dropped := self._dropped) is not None:
            keys = list(islice(self._entries.keys(dropped.span, with_hidden=True), KEYS_PER_STEP))
            walks = tuple(self._walks)
            for key in keys:
                row = self._entries.pop(key)
                for walk in walks:
                    walk.note_change(key, row, is_hidden=True)
                self._unlink(row)
                if dropped.left > TOMBSTONES_MAX:
                    # Those after it would push it out.
                    self._forgotten_index = dropped.index
                else:
                    self._add_deletion(key, dropped.index)
                dropped.left -= 1
            self._forget_deletions()
            if not dropped.left:
                self._entries.show()
                self._dropped = None
            if is_over():
                break

    def has_dropped(self, name: str, *, is_exact: bool) -> bool:
        """Whether a key, or any that begins so, was dropped and is not tidied up yet."""
        if is_exact:
            return self._entries.get(name) is None and self._entries.peek(name) is not None
        return self._has_dropped(name)

    def _has_dropped(self, prefix: str) -> bool:
        if self._dropped is None:
            return False
        # Of two prefixes' spans one is within the other, or they have nothing in common.
        span, dropped = below(prefix), self._dropped.span
        if span.holds(dropped.start):
            return True
        return dropped.holds(span.start) and self._entries.count(span) > 0

    # -- as a whole -----------------------------------------------------------------------------

    def parts(self) -> list[object]:
        """What holds the entries: who has no more use for a great many lets go part by part."""
        return self._entries.parts()

    def walk(self, prefix: str = "", *, skips: bool = False) -> SnapshotIterator:
        """Begin a walk over the entries of a prefix, which later changes do not touch."""
        walk = SnapshotIterator(self._entries, below(prefix), skips=skips)
        self._walks.add(walk)
        return walk

    def history(self) -> list[Change]:
        """What was before each of the last changes, oldest first."""
        return list(self._history)

    def deletions(self) -> list[tuple[str, int]]:
        """Keys that are gone, and the index at which they went, in the order of deletion."""
        return self._all_deletions()[-TOMBSTONES_MAX:]

    def _all_deletions(self) -> list[tuple[str, int]]:
        """What was dropped included; there may be too many."""
        # Not the ordered view, which is much slower, and has the same order.
        known = list(dict.items(self._deleted))
        if self._dropped is None:
            return known
        span, index = self._dropped.span, self._dropped.index
        return known + [(key, index) for key in self._entries.keys(span, with_hidden=True)]

    @property
    def history_floor(self) -> int:
        """The earliest index as of which `find_at` knows the keys."""
        return self._history_floor

    @property
    def forgotten_index(self) -> int:
        """Of the last deletion that is not known any more."""
        if self._dropped is None:
            return self._forgotten_index
        too_many = self._all_deletions()[:-TOMBSTONES_MAX]
        return max([self._forgotten_index, *(index for _, index in too_many)])

    def load(self, rows: Iterable[Row]) -> None:
        """Take in entries as they are, before `finish_loading`; they come in order."""
        for row in rows:
            self._entries[row[0]] = row
            self._link(row)

    def load_later(self, rows: Iterable[Row]) -> None:
        """Take in entries that may be there already, before `finish_loading`; in any order."""
        for row in rows:
            self._unlink(self._entries.get(row[0]))
            self._entries[row[0]] = row
            self._link(row)

    def unload(self, keys: Iterable[str]) -> None:
        """Take out entries, as if they had never been there, before `finish_loading`."""
        for key in keys:
            self._unlink(self._entries.pop(key))

    def load_deletions(self, deletions: Iterable[tuple[str, int]]) -> None:
        """Take in deletions as they are, before `finish_loading`."""
        for key, index in deletions:
            self._add_deletion(key, index)

    def load_history(self, changes: Iterable[Change]) -> None:
        """Take in changes as they are, oldest first, before `finish_loading`."""
        for change in changes:
            self._history.append(change)
            self._history_bytes += _size_bytes(change[2])

    def finish_loading(self, *, index: int, floor: int, forgotten: int) -> None:
        """All is loaded.

        Args:
            index: Of the last change.
            floor: Where history begins.
            forgotten: Of the last deletion that is not known any more.
        """
        self.index, self._history_floor, self._forgotten_index = index, floor, forgotten

    def forget_history(self, *, index: int) -> None:
        """Begin anew at `index`: what was before is another cluster's, or another time's."""
        self._history.clear()
        self._history_bytes = 0
        self._deleted.clear()
        self._deleted_keys.clear()
        self.index = self._history_floor = self._forgotten_index = index

    def _tell_walks(self, key: str, before: Row | None) -> None:
        for walk in self._walks:
            walk.note_change(key, before)

    def _keys_below(self, prefix: str) -> Iterator[str]:
        return self._entries.keys(below(prefix))

    def _note(self, key: str, index: int) -> None:
        """A key is about to change."""
        before = self._entries.get(key)
        self._changes.append((key, before, self._deleted.get(key)))
        # Going through an empty one costs more than the rest of a change.
        if len(self._walks):
            self._tell_walks(key, before)
        if before is not None and before[SESSION]:
            self._unlink(before)
        self.index = index

    def _link(self, row: Row) -> None:
        if not (row[0].isascii() or self.has_raw_names):
            self.has_raw_names = has_raw_text(row[0])
        if row[SESSION]:
            self._by_session.setdefault(row[SESSION], set()).add(row[0])

    def _unlink(self, row: Row | None) -> None:
        if row is None or not row[SESSION]:
            return
        held = self._by_session[row[SESSION]]
        held.discard(row[0])
        if not held:
            del self._by_session[row[SESSION]]

    def _add_deletion(self, key: str, index: int) -> None:
        if key not in self._deleted:
            self._deleted_keys.add(key)
        self._deleted[key] = index

    def _forget_deletions(self) -> None:
        while len(self._deleted) > TOMBSTONES_MAX:
            # By the index, because what was brought back and taken back again is out of order.
            oldest, gone_at = self._deleted.popitem(last=False)
            self._deleted_keys.remove(oldest)
            self._forgotten_index = max(self._forgotten_index, gone_at)

    def _drop_deletion(self, key: str) -> None:
        if self._deleted.pop(key, None) is not None:
            self._deleted_keys.remove(key)


def _within(keys: "SortedList[str]", span: Span) -> Iterator[str]:
    found: Iterator[str] = keys.irange(span.start, span.end, (True, False))
    return found


def _entry_of(row: Row | None) -> KvEntry | None:
    return None if row is None else KvEntry._make(row)


def _size_bytes(row: Row | None) -> int:
    return 64 if row is None else 128 + len(row[1])
