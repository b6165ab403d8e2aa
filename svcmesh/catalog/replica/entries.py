"""The replicated form of a record: its origin, key and version."""

import sys
from array import array
from collections.abc import Callable, Iterable
from functools import partial
from hashlib import blake2b
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct
from msgspec.structs import replace

from svcmesh.catalog.records import Body, NodeId
from svcmesh.catalog.replica.fields import Epoch

HASH_MASK: Final = 2**64 - 1


class Origin(NamedTuple):
    """A writer of catalog records: one run of one agent. `epoch` rises with each run."""

    node_id: Annotated[NodeId, Meta(min_length=1, max_length=64)]
    epoch: Epoch


class RecordKey(NamedTuple):
    """A catalog record's key. `node` is an external node's name, or empty for other records."""

    node: str
    kind: str
    id: str


new_key: Final[Callable[[tuple[str, str, str]], RecordKey]] = partial(tuple.__new__, RecordKey)
"""Equivalent to calling `RecordKey`, but twice as fast. A page has hundreds of keys."""


class Usage(NamedTuple):
    """A number of records, excluding tombstones, and the total size of their encoded bodies."""

    records: int = 0
    size_bytes: int = 0


class Entry(Struct, frozen=True, gc=False):
    """One version of one catalog record, or a tombstone, in the form that is replicated."""

    key: RecordKey
    seq: int
    raw: bytes | None
    """The encoded body; None for a tombstone."""
    body: Body | None
    """The decoded body; None for a tombstone or a record that this version cannot decode."""
    clock: int = 0
    """Hybrid logical clock, external records only."""
    received_at: float = 0.0
    """Monotonic time of receipt. Used only to expire tombstones."""
    failure: str | None = None
    """In an instance's tombstone, how it had failed, or "" if it was removed on request.

    None if its agent has not stated that, or `without_stated_requests` has cleared it.
    """

    def received(self, now: float) -> Entry:
        """Return the entry to store: a tombstone stamped with `now`, any other unchanged."""
        return self if self.raw is not None else replace(self, received_at=now)

    @property
    def size_bytes(self) -> int:
        """The entry's approximate encoded size in a page."""
        node, _, id_ = self.key
        content = self.failure.encode() if self.failure else self.raw or b""
        return len(content) + len(id_) + len(node) + 32


def entry_hashes(origin: Origin, entries: Iterable[Entry]) -> array[int]:
    """Return a 64-bit hash of each entry's origin, key, sequence number and body."""
    head = f"{origin.node_id}\0{origin.epoch}\0"
    prefix_hash = blake2b(head.encode("utf-8", "surrogateescape"), digest_size=8)
    digests = []
    for entry in entries:
        (node, kind, id_), raw = entry.key, entry.raw
        what = f"{node}\0{kind}\0{id_}\0{entry.seq}\0{'d' if raw is None else 'r'}"
        digest = prefix_hash.copy()
        digest.update(what.encode("utf-8", "surrogateescape") + (raw or b""))
        digests.append(digest.digest())
    hashes = array("Q", b"".join(digests))
    if sys.byteorder == "little":
        hashes.byteswap()
    return hashes
