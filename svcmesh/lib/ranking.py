"""Selection of the best search matches of each kind, in bounded memory."""

from collections.abc import Iterator
from typing import Final

MATCHES_DEFAULT: Final = 10
MATCHES_MAX: Final = 200
"""Maximum number of matches returned for each kind."""

SortKey = tuple[int, int, str]


class TopMatches[T]:
    """Retains the best `limit` search matches of each kind, and counts all matches."""

    def __init__(self, limit: int) -> None:
        self._limit = min(limit, MATCHES_MAX)
        self._matches: dict[str, list[tuple[SortKey, int, T]]] = {}
        self.totals: dict[str, int] = {}
        """The total number of matches of each kind, including discarded ones."""
        self._added = 0

    def add(self, kind: str, rank: int, name: str, item: T) -> None:
        """Add a match. A lower rank is better, and a shorter name breaks ties."""
        self._added += 1
        self.totals[kind] = self.totals.get(kind, 0) + 1
        matches = self._matches.setdefault(kind, [])
        # The sequence number breaks ties, so that items themselves are never compared.
        matches.append(((rank, len(name), name), self._added, item))
        if len(matches) >= 8 * self._limit:
            matches.sort()
            del matches[self._limit :]

    def ranked(self) -> Iterator[tuple[str, int, T]]:
        """Yield (kind, rank, item) for the retained matches, grouped by kind.

        Kinds are ordered by the rank of their best match. Within a kind, the best match is first.
        """
        for matches in self._matches.values():
            matches.sort()
        for kind, matches in sorted(self._matches.items(), key=lambda item: item[1][0][0][0]):
            for (rank, *_), _, item in matches[: self._limit]:
                yield kind, rank, item
