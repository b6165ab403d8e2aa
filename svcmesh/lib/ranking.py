"""Selection of the best search matches of each kind, in bounded memory."""

from collections.abc import Iterator
from typing import Final, Generic, TypeVar

T = TypeVar("T")

SHOWN: Final = 10
SHOWN_MAX: Final = 200
"""Maximum number of matches returned for each kind."""

Order = tuple[int, int, str]


class TopMatches(Generic[T]):
    """Retains the best `limit` search matches of each kind, and counts all matches."""

    def __init__(self, most: int) -> None:
        self._most = min(most, SHOWN_MAX)
        self._found: dict[str, list[tuple[Order, int, T]]] = {}
        self.totals: dict[str, int] = {}
        """The total number of matches of each kind, including discarded ones."""
        self._added = 0

    def add(self, kind: str, rank: int, name: str, thing: T) -> None:
        """Add a match. A lower rank is better, and a shorter name breaks ties."""
        self._added += 1
        self.totals[kind] = self.totals.get(kind, 0) + 1
        found = self._found.setdefault(kind, [])
        # The sequence number breaks ties, so that items themselves are never compared.
        found.append(((rank, len(name), name), self._added, thing))
        if len(found) >= 8 * self._most:
            found.sort()
            del found[self._most :]

    def ranked(self) -> Iterator[tuple[str, int, T]]:
        """Yield (kind, rank, item) for the retained matches, grouped by kind.

        Kinds are ordered by the rank of their best match. Within a kind, the best match is first.
        """
        for found in self._found.values():
            found.sort()
        for kind, found in sorted(self._found.items(), key=lambda item: item[1][0][0][0]):
            for (rank, *_), _, thing in found[: self._most]:
                yield kind, rank, thing
