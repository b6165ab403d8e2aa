"""Tracks differences that anti-entropy cannot repair, to avoid rechecking them every second.

For example, one agent has the records of a member that the other does not know yet. If comparing
two fingerprints twice finds nothing to fetch, the pair is ignored for a while. Any new record
changes one of the fingerprints.
"""

from typing import Final

from msgspec import Struct

from svcmesh.lib.loop.bounded_dict import BoundedDict

SETTLED_S: Final = 300.0
"""How long a pair is ignored. It is then rechecked, in case both requests were lost."""

PAIRS_MAX: Final = 64
SHOWN_MAX: Final = 4
"""Maximum number of ignored fingerprints sent in one `Compare` message."""


class _Pair(Struct):
    times: int
    noted_at: float


class IgnoredDifferences:
    """Recent (local, peer) pairs of catalog hashes that differed but had no records to fetch."""

    def __init__(self) -> None:
        self._pairs: BoundedDict[tuple[int, int], _Pair] = BoundedDict(PAIRS_MAX)

    def note(self, local: int, remote: int, *, now: float) -> None:
        """Record that comparing catalogs with these two hashes found nothing to fetch."""
        old = self._pairs.get((local, remote))
        times = 1 if old is None or now - old.noted_at >= SETTLED_S else old.times + 1
        self._pairs[local, remote] = _Pair(times, now)

    def ignored_for(self, local: int, *, now: float) -> tuple[int, ...]:
        """Return the peer catalog hashes that anti-entropy treats as equal to the hash `local`.

        These are the latest few for which two recent comparisons found nothing to fetch.
        """
        found = [
            remote
            for (recorded_local, remote), pair in self._pairs.items()
            if recorded_local == local and pair.times > 1 and now - pair.noted_at < SETTLED_S
        ]
        return tuple(found[-SHOWN_MAX:])
