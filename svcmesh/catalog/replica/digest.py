"""Hashes that agents compare to find catalog differences: one per bucket, and their total.

A hashed item is the records that an agent wrote about its own node, the external records that one
agent run wrote, or the content of all external records. Hashes are summed modulo 2^64, so a change
rehashes only the affected items.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from hashlib import blake2b
from typing import Final, NamedTuple

from svcmesh.catalog.replica.entries import HASH_MASK, Origin

BUCKETS: Final = 128
RECENT_MAX: Final = 1024
"""The number of changes that `Digest.differing` can trace back."""


class Item(NamedTuple):
    """Identifies a set of catalog records that anti-entropy compares by one hash.

    The set is either a node's own records (`epoch` is then 0) or the external records that one
    agent run wrote. The node ID "*" stands for the content of all external records.
    """

    is_external: bool
    node_id: str
    epoch: int


def _hash(text: str) -> int:
    digest = blake2b(text.encode("utf-8", "surrogateescape"), digest_size=8)
    return int.from_bytes(digest.digest(), "big")


def item_value(origin: Origin, through: int, content: int) -> int:
    """Return a 64-bit hash of a writer's identity, sequence number and content hash."""
    return _hash(f"{origin.node_id}\0{origin.epoch}\0{through}\0{content}")


class Digest:
    """The hashes that anti-entropy compares to find catalog differences, summed per bucket.

    Invariant: `total` is the sum of the buckets, modulo 2^64.
    """

    def __init__(self) -> None:
        self.total = 0
        self.buckets = [0] * BUCKETS
        self._values: list[dict[Item, int]] = [{} for _ in range(BUCKETS)]
        self._recent: deque[tuple[int, Item, int]] | None = None
        """The latest changes to the sums. Only servers need them, so `differing` starts this."""

    def put(self, item: Item, value: int) -> None:
        """Set an item's hash and update the sums."""
        bucket = bucket_of(item)
        self._shift(bucket, item, value - self._values[bucket].get(item, 0))
        self._values[bucket][item] = value

    def drop(self, item: Item) -> None:
        """Remove an item's hash from the sums, if present."""
        bucket = bucket_of(item)
        self._shift(bucket, item, -self._values[bucket].pop(item, 0))

    def items(self, bucket: int) -> Iterable[Item]:
        """Return the items in a bucket."""
        return self._values[bucket]

    def differing(self, ours: Sequence[int], theirs: Sequence[int]) -> list[Item]:
        """Return the items that may explain the difference between two lists of bucket hashes.

        If undoing a bucket's latest changes gives the peer's hash, the peer lacks only those.
        Otherwise, any item of the bucket may differ.
        """
        self._recent = self._recent or deque(maxlen=RECENT_MAX)
        left = {n: ours[n] - theirs[n] for n in range(BUCKETS) if ours[n] != theirs[n]}
        found = []
        for bucket, item, difference in reversed(self._recent):
            if not left:
                break
            if bucket in left:
                found.append(item)
                left[bucket] = (left[bucket] - difference) & HASH_MASK
                if not left[bucket]:
                    del left[bucket]
        found += [item for bucket in left for item in self._values[bucket]]
        return [item for item in dict.fromkeys(found) if item in self._values[bucket_of(item)]]

    def _shift(self, bucket: int, item: Item, difference: int) -> None:
        if self._recent is not None and difference:
            self._recent.append((bucket, item, difference))
        self.buckets[bucket] = (self.buckets[bucket] + difference) & HASH_MASK
        self.total = (self.total + difference) & HASH_MASK


def bucket_of(item: Item) -> int:
    """Return the item's bucket number, which is the same on every agent."""
    return _hash(f"{item.node_id}\0{item.epoch}") % BUCKETS
