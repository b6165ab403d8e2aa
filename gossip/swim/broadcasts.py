"""The queue of broadcasts (rumors), each with a retransmit limit (gossip protocol, section 9).

The least transmitted rumors are sent first, so new ones overtake old ones. Ties go to the largest
that fits. Urgent rumors, such as the local member's leave, precede all others. Callers choose the
recipient and the available packet space.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from typing import Final, NewType

from msgspec import Struct

from gossip.types import Address

RumorNo = NewType("RumorNo", int)
"""Sequence number assigned to a rumor when it is queued."""

SKIPPED_MAX: Final = 64
"""Maximum rumors skipped per packet because the recipient already knows them.

This bounds the work per packet for a peer that sent us thousands of rumors.
"""


URGENT_TIER: Final = -1
"""Sorts before all other tiers, including that of rumors not yet sent."""


def retransmit_limit(mult: int, node_count: int) -> int:
    """Return how many times a rumor is sent in a pool of `node_count` members (9.1)."""
    # ceil(log10(n + 1)) is the number of decimal digits of n; no rounding at powers of ten.
    return max(1, mult * (len(str(node_count)) if node_count > 0 else 0))


class _Rumor(Struct):
    body: bytes
    name: str | bytes | None
    known_by: set[Address]
    is_urgent: bool = False
    transmits: int = 0

    @property
    def tier(self) -> int:
        """The send priority, lowest first: `URGENT_TIER` or the number of transmissions."""
        return URGENT_TIER if self.is_urgent else self.transmits

    def is_wasted_on(self, to: Address | None, *, others_present: int) -> bool:
        """Return True if the member at `to` already has this broadcast and another may not."""
        return to in self.known_by and others_present > len(self.known_by)


class Backlog:
    """The total number of rumors in all broadcast queues of one member.

    The queues share this counter because it is checked for every outgoing packet.
    """

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


class BroadcastQueue:
    """A bounded priority queue of rumors to gossip.

    Invariants: there are at most `size_max` rumors and at most one per name; each rumor is in the
    tier given by its `tier` property; no tier is empty. A full queue evicts the smallest, then
    oldest, of the most transmitted rumors.
    """

    def __init__(self, *, size_max: int, backlog: Backlog | None = None) -> None:
        assert size_max >= 1
        self._size_max = size_max
        self._backlog = backlog or Backlog()
        self._last_no = 0
        self._rumors: dict[RumorNo, _Rumor] = {}
        self._by_name: dict[str | bytes, RumorNo] = {}
        # Sorted by (length, number), so that one bisection finds the largest that fits.
        self._tiers: dict[int, list[tuple[int, RumorNo]]] = {}

    def __len__(self) -> int:
        return len(self._rumors)

    def __contains__(self, no: RumorNo) -> bool:
        """Return True if the broadcast with this number is still queued."""
        return no in self._rumors

    def is_about(self, name: str | bytes) -> bool:
        """Return True if a broadcast is queued under this name, usually that of its subject."""
        return name in self._by_name

    @property
    def has_urgent(self) -> bool:
        return URGENT_TIER in self._tiers

    def queue(
        self,
        body: bytes,
        *,
        name: str | bytes | None = None,
        known_by: Iterable[Address] = (),
        is_urgent: bool = False,
    ) -> RumorNo:
        """Add a rumor, replacing any queued rumor with the same `name`.

        `known_by` lists members that already know the rumor, such as its subject and its sender.
        """
        if name is not None:
            self.cancel(name)
        if len(self._rumors) >= self._size_max:
            self._remove(self._tiers[max(self._tiers)][0][1])
        self._last_no += 1
        no = RumorNo(self._last_no)
        self._rumors[no] = rumor = _Rumor(body, name, set(known_by), is_urgent)
        self._backlog.count += 1
        if name is not None:
            self._by_name[name] = no
        self._insert(no, rumor)
        return no

    def cancel(self, name: str | bytes) -> None:
        """Remove the queued rumor `name`, if any."""
        if (no := self._by_name.get(name)) is not None:
            self._remove(no)

    def mark_known(self, name: str | bytes, by: Address) -> None:
        """Record that the member at `by` already knows the queued rumor `name`, if any."""
        if (no := self._by_name.get(name)) is not None:
            self._rumors[no].known_by.add(by)

    def draw(
        self,
        *,
        room_bytes: int,
        overhead_bytes: int,
        limit: int,
        count_max: int,
        to: Address | None = None,
        others_present: int = 0,
    ) -> list[bytes]:
        """Return up to `count_max` distinct rumors for one packet, and count them as sent.

        The rumors fit in `room_bytes`, with `overhead_bytes` added to each. A rumor is removed
        after `limit` transmissions. Rumors that the recipient `to` already knows are skipped, to
        save their transmissions for the rest of the `others_present` members.
        """
        if not self._rumors:
            return []
        # Differs from memberlist, which also sends a rumor to its subject and its sender. In a
        # small pool that can use up all transmissions, so that a third member never receives it.
        selected: list[tuple[RumorNo, _Rumor]] = []
        skipped: list[tuple[RumorNo, _Rumor]] = []
        for transmits in sorted(self._tiers):
            tier = self._tiers[transmits]
            while (
                room_bytes > overhead_bytes
                and len(selected) < count_max
                and len(skipped) < SKIPPED_MAX
            ):
                index = bisect_right(tier, (room_bytes - overhead_bytes, self._last_no)) - 1
                if index < 0:
                    break
                length, no = tier.pop(index)
                rumor = self._rumors[no]
                if rumor.is_wasted_on(to, others_present=others_present):
                    skipped.append((no, rumor))
                    continue
                room_bytes -= overhead_bytes + length
                selected.append((no, rumor))
            if not tier:
                del self._tiers[transmits]
        for no, rumor in skipped:
            self._insert(no, rumor)
        for no, rumor in selected:
            rumor.transmits += 1
            if rumor.transmits >= limit:
                self._forget(no)
            else:
                self._insert(no, rumor)
        return [rumor.body for _, rumor in selected]

    def _insert(self, no: RumorNo, rumor: _Rumor) -> None:
        insort(self._tiers.setdefault(rumor.tier, []), (len(rumor.body), no))

    def _remove(self, no: RumorNo) -> None:
        rumor = self._rumors[no]
        tier = self._tiers[rumor.tier]
        del tier[bisect_left(tier, (len(rumor.body), no))]
        if not tier:
            del self._tiers[rumor.tier]
        self._forget(no)

    def _forget(self, no: RumorNo) -> None:
        rumor = self._rumors.pop(no)
        self._backlog.count -= 1
        if rumor.name is not None:
            del self._by_name[rumor.name]
