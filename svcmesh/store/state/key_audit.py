"""When keys were changed, and with whose token: of those that were changed last.

Only commands that say for whom they are (`commands.py`) leave a mark, which takes a group of level
`levels.MARKS`: before that not every server could keep them, and the states would differ.
"""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from itertools import takewhile
from sys import intern
from typing import Final

KEYS_MAX: Final = 65_536
"""Keys whose last change is known; of others nobody can say any more who it was."""
REVISIONS_MAX: Final = 10_000
"""As many as there are changes in the history."""

Mark = tuple[str, int, int, str]
"""The key, or none for all that was changed at once; the index of the change; its wall-clock time
(ms); the accessor of the token, which may be empty."""


class KeyAudit:
    """By key for what keys are now, and by index for what they were."""

    def __init__(self) -> None:
        self._by_key: OrderedDict[str, Mark] = OrderedDict()
        self._by_index: OrderedDict[int, Mark] = OrderedDict()

    def note(self, keys: Iterable[str], index: int, wall_ms: int, accessor: str) -> None:
        """Keys have changed; also of those that are gone the index is remembered."""
        accessor = intern(accessor)  # few tokens write most keys
        self._by_index[index] = ("", index, wall_ms, accessor)
        if len(self._by_index) > REVISIONS_MAX:
            self._by_index.popitem(last=False)
        by_key = self._by_key
        for key in keys:
            by_key[key] = (key, index, wall_ms, accessor)
            by_key.move_to_end(key)
            if len(by_key) > KEYS_MAX:
                by_key.popitem(last=False)

    def find(self, key: str, index: int) -> tuple[int, str]:
        """The time and the accessor of a change of a key; (0, "") if nobody knows them any more."""
        mark = self._by_key.get(key)
        if mark is None or mark[1] != index:
            mark = self._by_index.get(index, ("", 0, 0, ""))
        return mark[2], mark[3]

    def since(self, wall_ms: int) -> list[Mark]:
        """Those of keys since then, the latest first; of what went all at once, one without key."""
        keys = takewhile(lambda mark: mark[2] >= wall_ms, reversed(self._by_key.values()))
        return list(keys)

    def rows(self) -> Sequence[Mark]:
        """All, for `load`."""
        return [*self._by_index.values(), *self._by_key.values()]

    def load(self, rows: Iterable[Mark]) -> None:
        """Take in what `rows` gave, or a part of it."""
        for mark in rows:
            if mark[0]:
                self._by_key[mark[0]] = mark
            else:
                self._by_index[mark[1]] = mark
