"""Remembers the differences between member lists that a sync could not repair.

An agent that has reached its limit of failed hosts copies no more of them, so its hashes stay
different from a server's. Every background sync would then exchange most of both lists.
"""

from collections.abc import Iterable, Sequence
from typing import Final

SYNCS_MAX: Final = 30
"""Differences are retried after this many syncs, since hashes omit incarnations and removals."""


class LastingDifferences:
    """Identifies a difference by the XOR of two agents' hashes of a bucket.

    The hosts on which the agents agree cancel out, so a change that both have seen has no effect.
    """

    def __init__(self) -> None:
        self._known: set[int] = set()
        self._sync_count = 0

    def exclude(self, buckets: Iterable[int], own: Sequence[int], peer: Sequence[int]) -> list[int]:
        """Return `buckets` without those whose hashes differ in a known way."""
        return [bucket for bucket in buckets if own[bucket] ^ peer[bucket] not in self._known]

    def note_sync(self, before: Sequence[int], after: Sequence[int], peer: Sequence[int]) -> None:
        """Record a completed sync, given this agent's hashes before and after it."""
        self._sync_count += 1
        if self._sync_count % SYNCS_MAX == 0:
            self._known.clear()
            return
        hashes = zip(before, after, peer, strict=True)
        self._known.update(old ^ theirs for old, new, theirs in hashes if old == new)
