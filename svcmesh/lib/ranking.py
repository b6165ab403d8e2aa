"""The best of what is found, of each kind, and how many there are."""

from collections.abc import Iterator
from typing import Final, Generic, TypeVar

T = TypeVar("T")

SHOWN: Final = 10
SHOWN_MAX: Final = 200
"""Of each kind."""

Order = tuple[int, int, str]


class TopMatches(Generic[T]):
    """Keeps `most` things of each kind, however many are added."""

    def __init__(self, most: int) -> None:
        self._most = min(most, SHOWN_MAX)
        self._found: dict[str, list[tuple[Order, int, T]]] = {}
        self.totals: dict[str, int] = {}
        """How many were found, by kind."""
        self._added = 0

    def add(self, kind: str, rank: int, name: str, thing: T) -> None:
        """Take in something; a lower rank is better, and a shorter name if the rank is the same."""
        self._added += 1
        self.totals[kind] = self.totals.get(kind, 0) + 1
        found = self._found.setdefault(kind, [])
        # The number: things themselves are not to be compared.
        found.append(((rank, len(name), name), self._added, thing))
        if len(found) >= 8 * self._most:
            found.sort()
            del found[self._most :]

    def ranked(self) -> Iterator[tuple[str, int, T]]:
        """Kind, rank and thing: first the kind of the best one, and in each kind the best first."""
        for found in self._found.values():
            found.sort()
        for kind, found in sorted(self._found.items(), key=lambda item: item[1][0][0][0]):
            for (rank, *_), _, thing in found[: self._most]:
                yield kind, rank, thing
