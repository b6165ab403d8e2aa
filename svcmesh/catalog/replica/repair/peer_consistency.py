"""Tracks whether, where and since when the local catalog differs from each peer's. No I/O.

It uses the comparisons that `anti_entropy.py` already makes. Lag is how long the oldest version
seen on a peer has been missing locally, so a catalog that changes constantly does not appear to
fall behind.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from svcmesh.catalog.replica.digest import Item, bucket_of
from svcmesh.catalog.replica.external.store import CONTENT
from svcmesh.catalog.replica.messages import Summary

DIFFERENCES_MAX: Final = 64
"""Maximum number of differences tracked per peer. The earliest are retained."""
DISAGREEMENT_VALID_S: Final = 300.0
"""An older disagreement is forgotten. In a large pool, a peer is compared only every few hours."""
RECHECKS_MAX: Final = 3
"""Maximum number of extra comparisons per disagreement, so that a lagging peer is not flooded."""


class Version(NamedTuple):
    """The version of an agent's copy of one writer's records; (0, 0) if it has no copy."""

    epoch: int
    sequence: int


NOTHING: Final = Version(0, 0)


class Difference(Struct, frozen=True):
    """A set of catalog records whose version or content differs between this agent and a peer."""

    item: Item
    ours: Version
    theirs: Version
    lacking: Version
    """The version that the lagging side has been missing since `since_at`."""
    since_at: float
    """Monotonic seconds."""
    lasted_s: float = 0.0
    """The time from `since_at` to the latest comparison that found this difference."""

    @property
    def we_lack(self) -> bool:
        """Whether this agent is behind the peer. Also true if only the content differs."""
        return self.theirs >= self.ours


class PeerAgreement(Struct, frozen=True):
    """The result of the latest catalog comparison with one peer."""

    agrees: bool
    since_at: float
    """Since when `agrees` has had its current value."""
    compared_at: float
    differing_buckets: int = 0
    differences: Mapping[Item, Difference] = field(default_factory=dict)
    """The known differences as of `compared_at`."""


class ConsistencyTracker:
    """The results of catalog comparisons with each peer.

    Invariant: a peer that agrees has no differences.
    """

    def __init__(self) -> None:
        self.peers: dict[str, PeerAgreement] = {}
        """The latest result by peer name."""
        self._rechecks_left: dict[str, int] = {}
        """For each peer that disagrees, the number of extra comparisons that it may still get."""

    def lag_s(self, lacks: Callable[[Item, Version], bool], *, now: float) -> float:
        """Return how long a version seen on a peer has been missing locally, or 0 if none is.

        `lacks(item, version)` returns whether that version is still missing.
        """
        lacking = [
            entry.since_at
            for peer in self.peers.values()
            for entry in peer.differences.values()
            if entry.we_lack and (entry.ours == entry.theirs or lacks(entry.item, entry.lacking))
        ]
        return now - min(lacking, default=now)

    def take_recheck(self, reachable: Collection[str]) -> str | None:
        """Return a disagreeing peer to compare with again, if any, and count that attempt."""
        left = self._rechecks_left
        candidates = [peer for peer in left if left[peer] and peer in reachable]
        if not candidates:
            return None
        chosen = max(candidates, key=lambda peer: left[peer])
        left[chosen] -= 1
        return chosen

    def forget(self, peer: str) -> None:
        """Discard the comparison results for `peer`."""
        self.peers.pop(peer, None)
        self._rechecks_left.pop(peer, None)

    def keep_only(self, peers: Iterable[str]) -> None:
        """Discard the comparison results for all other peers."""
        for name in self.peers.keys() - peers:
            self.forget(name)

    def expire(self, *, now: float) -> None:
        """Discard the disagreements that no comparison has confirmed for `DISAGREEMENT_VALID_S`."""
        for name, peer in list(self.peers.items()):
            if not peer.agrees and now - peer.compared_at > DISAGREEMENT_VALID_S:
                self.forget(name)

    def note_same(self, peer: str, *, now: float) -> None:
        """Record that the peer's catalog matches the local one."""
        self.peers[peer] = PeerAgreement(True, self._since(peer, True, now), now)
        self._rechecks_left.pop(peer, None)

    def note_different(self, peer: str, buckets: Collection[int], *, now: float) -> None:
        """Record which of the peer's hash buckets differ, before the differing items are known."""
        known = self._differences(peer)
        differences = {item: one for item, one in known.items() if bucket_of(item) in buckets}
        since_at = self._since(peer, False, now)
        self.peers[peer] = PeerAgreement(False, since_at, now, len(buckets), differences)
        self._rechecks_left.setdefault(peer, RECHECKS_MAX)

    def note_versions(
        self,
        peer: str,
        buckets: Collection[int],
        local: Iterable[Summary],
        remote: Iterable[Summary],
        *,
        now: float,
    ) -> None:
        """Update the differences from `peer`, given both sides' summaries of `buckets`.

        If none is known afterward, the peer agrees: the hashes differed only because of failed
        members, or of writes that have arrived since.
        """
        known = self._differences(peer)
        differences = {item: one for item, one in known.items() if bucket_of(item) not in buckets}
        local_by_item, remote_by_item = (
            {item_of(entry): entry for entry in side} for side in (local, remote)
        )
        items = local_by_item.keys() | remote_by_item.keys()
        # Known differences come first, so that the limit retains the earliest.
        for item in sorted(items, key=lambda one: (one not in known, one)):
            found = _difference(
                item, local_by_item.get(item), remote_by_item.get(item), known.get(item), now=now
            )
            if found is not None and len(differences) < DIFFERENCES_MAX:
                differences[item] = found
        if not differences:
            self.note_same(peer, now=now)
            return
        old = self.peers.get(peer)
        since_at, count = self._since(peer, False, now), old.differing_buckets if old else 0
        self.peers[peer] = PeerAgreement(False, since_at, now, count, differences)
        self._rechecks_left.setdefault(peer, RECHECKS_MAX)

    def _differences(self, peer: str) -> Mapping[Item, Difference]:
        return self.peers[peer].differences if peer in self.peers else {}

    def _since(self, peer: str, agrees: bool, now: float) -> float:
        old = self.peers.get(peer)
        return old.since_at if old is not None and old.agrees == agrees else now


def version(summary: Summary | None) -> Version:
    """Return the version in a summary, or (0, 0) for None."""
    if summary is None:
        return NOTHING
    return Version(summary.origin.epoch, summary.through)


def item_of(summary: Summary) -> Item:
    """Return the key of the set of catalog records that `summary` describes."""
    origin = summary.origin
    return Item(summary.is_external, origin.node_id, origin.epoch if summary.is_external else 0)


def _difference(
    item: Item,
    local: Summary | None,
    remote: Summary | None,
    known: Difference | None,
    *,
    now: float,
) -> Difference | None:
    ours, theirs = version(local), version(remote)
    if item.node_id == CONTENT.node_id:
        if local and remote and ours != theirs:
            # The writers' versions differ, and their own items show how long that lasts.
            return None
        # The content of all external records has a hash but no version.
        ours = theirs = NOTHING
    if ours == theirs and _hash(local) == _hash(remote):
        return None
    behind, ahead = sorted((ours, theirs))
    found = Difference(item, ours, theirs, ahead, now)
    if known is None or known.we_lack != found.we_lack or ahead > known.lacking <= behind:
        return found
    return replace(
        found, lacking=known.lacking, since_at=known.since_at, lasted_s=now - known.since_at
    )


def _hash(summary: Summary | None) -> int:
    return 0 if summary is None else summary.hash
