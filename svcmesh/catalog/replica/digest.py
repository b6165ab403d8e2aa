"""Hashes that agents compare to find catalog differences: one per bucket, and their total.

An item is a node's own log, an external log, or the content of all external records. Its hash
covers version and content. Hashes are summed modulo 2^64, so a change rehashes only one item.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Final, NamedTuple

from svcmesh.catalog.replica.entries import HASH_MASK, Origin

BUCKETS: Final = 128


class Item(NamedTuple):
    """The key of one hash in the digest. A node's own log is a single item with `epoch` 0."""

    is_external: bool
    node_id: str
    epoch: int


def _hash(text: str) -> int:
    digest = blake2b(text.encode("utf-8", "surrogateescape"), digest_size=8)
    return int.from_bytes(digest.digest(), "big")


def item_value(origin: Origin, through: int, content: int) -> int:
    """Return the 64-bit hash of an origin's version and content hash."""
    return _hash(f"{origin.node_id}\0{origin.epoch}\0{through}\0{content}")


class Digest:
    """Item hashes summed per bucket. Invariant: `total` is the sum of the buckets."""

    def __init__(self) -> None:
        self.total = 0
        self.buckets = [0] * BUCKETS
        self._values: list[dict[Item, int]] = [{} for _ in range(BUCKETS)]

    def put(self, item: Item, value: int) -> None:
        """Set an item's hash and update the sums."""
        bucket = bucket_of(item)
        self._shift(bucket, value - self._values[bucket].get(item, 0))
        self._values[bucket][item] = value

    def drop(self, item: Item) -> None:
        """Remove an item from the digest, if present."""
        bucket = bucket_of(item)
        self._shift(bucket, -self._values[bucket].pop(item, 0))

    def items(self, bucket: int) -> Iterable[Item]:
        """Return the items in a bucket."""
        return self._values[bucket]

    def _shift(self, bucket: int, difference: int) -> None:
        self.buckets[bucket] = (self.buckets[bucket] + difference) & HASH_MASK
        self.total = (self.total + difference) & HASH_MASK


def bucket_of(item: Item) -> int:
    """Return the item's bucket number, which is the same on every agent."""
    return _hash(f"{item.node_id}\0{item.epoch}") % BUCKETS
