"""Hashes of the live and failed members, by which two members find where their lists differ."""

from collections.abc import Iterable, Sequence
from typing import Final

from gossip.serf.events import MemberStatus
from gossip.serf.members import MemberRecord, Members
from gossip.serf.removals import HostKey
from gossip.types import MemberName

BUCKETS: Final = 64
_MASK: Final = 2**64 - 1

Listing = dict[HostKey, bool]
"""Some of the hosts in a member list, each with whether it has failed."""


class MemberDigest:
    """Hashes `members` in buckets. After the first use, only changed members are rehashed."""

    def __init__(self, members: Members) -> None:
        self._members = members
        self._keys: dict[MemberName, HostKey] = {}
        self._names: dict[HostKey, MemberName] = {}
        self._listings: dict[int, Listing] = {}
        """The hosts in each bucket, by bucket number."""
        self._hashes = [0] * BUCKETS

    @property
    def hashes(self) -> tuple[int, ...]:
        self._update()
        return tuple(self._hashes)

    @property
    def total(self) -> int:
        return sum(self.hashes) & _MASK

    def differing(self, peer_hashes: Sequence[int]) -> list[int]:
        """Return the numbers of the buckets whose hashes differ from a peer's."""
        return [bucket for bucket, own in enumerate(self.hashes) if own != peer_hashes[bucket]]

    def listing(self, buckets: Iterable[int]) -> Listing:
        self._update()
        found: Listing = {}
        for bucket in buckets:
            found |= self._listings.get(bucket, {})
        return found

    def find(self, key: HostKey) -> MemberRecord | None:
        """Return the record of a live or failed host."""
        self._update()
        return self._members.get(self._names[key]) if key in self._names else None

    def _update(self) -> None:
        for name in self._members.take_changed():
            if (key := self._keys.pop(name, None)) is not None:
                del self._names[key]
                self._toggle(key, has_failed=self._listings[key % BUCKETS].pop(key))
            record = self._members.get(name)
            if record is not None and record.member.status is not MemberStatus.LEFT:
                key = self._members.key_of(record.member)
                has_failed = record.member.status is MemberStatus.FAILED
                self._keys[name], self._names[key] = key, name
                self._listings.setdefault(key % BUCKETS, {})[key] = has_failed
                self._toggle(key, has_failed=has_failed)

    def _toggle(self, key: HostKey, *, has_failed: bool) -> None:
        """Add a host to its bucket's hash, or take it out again."""
        self._hashes[key % BUCKETS] ^= key * key & _MASK if has_failed else key
