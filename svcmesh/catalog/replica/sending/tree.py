"""The broadcast tree, which every agent computes from its own member list.

A member's position is a 64-bit hash of its name. The root is the member with the lowest position.

The root, at depth 0, is responsible for the whole range of positions. That range is split into
eight equal parts. In each part, the member with the lowest position, not counting the root, is a
child of the root and is responsible for that part. Each child splits its part in the same way.

The range of a member at depth d is therefore the positions that share its first 3 * d bits. Its
descendants are the members in that range with higher positions than its own.

The ranges depend on positions alone. Agents with different member lists may therefore choose
different children, but they never disagree about which positions a child is responsible for. A join
or a failure changes only the edges near that member.
"""

from array import array
from bisect import bisect_left, bisect_right
from hashlib import blake2b
from typing import Final, NamedTuple

POSITION_BITS: Final = 64
BITS_PER_LEVEL: Final = 3
"""A member has at most 2**3 children, in a pool of any size."""
DEPTH_MAX: Final = POSITION_BITS // BITS_PER_LEVEL


class Subtree(NamedTuple):
    """A member's direct children, and a checksum of all its descendants."""

    children: tuple[str, ...]
    checksum: int
    """A hash of all descendants, equal on agents that know the same ones."""


class BroadcastTree:
    """An immutable set of member names, arranged as a tree."""

    def __init__(self) -> None:
        self._names: list[str] = []
        """Sorted by position."""
        self._positions = array("Q")
        self._ancestors: dict[str, tuple[str, ...]] = {}
        self._subtrees: dict[tuple[str, int], Subtree] = {}

    def __contains__(self, name: str) -> bool:
        index = bisect_left(self._positions, _position(name))
        return index < len(self._names) and self._names[index] == name

    def with_member(self, name: str) -> BroadcastTree:
        """Return a tree that includes `name`."""
        if name in self:
            return self
        tree, position = self._copy(), _position(name)
        index = bisect_left(self._positions, position)
        tree._names.insert(index, name)
        tree._positions.insert(index, position)
        return tree

    def without_member(self, name: str) -> BroadcastTree:
        """Return a tree that does not include `name`."""
        if name not in self:
            return self
        tree = self._copy()
        index = bisect_left(self._positions, _position(name))
        del tree._names[index], tree._positions[index]
        return tree

    def parent(self, name: str) -> str | None:
        """Return the parent of `name`, or None for the root. `name` need not be a member."""
        ancestors = self.ancestors(name)
        return ancestors[-1] if ancestors else None

    def ancestors(self, name: str) -> tuple[str, ...]:
        """Return the ancestors of `name`, starting with the root. `name` need not be a member."""
        ancestors = self._ancestors.get(name)
        if ancestors is None:
            ancestors = self._ancestors[name] = self._compute_ancestors(name)
        return ancestors

    def subtree(self, name: str, depth: int) -> Subtree:
        """Return the children of `name` and a checksum of its descendants, if it were at `depth`.

        The depth is an argument because the sender of a packet chooses it, from a member list that
        may differ from this one. `name` need not be a member.
        """
        subtree = self._subtrees.get((name, depth))
        if subtree is None:
            subtree = self._subtrees[name, depth] = self._compute_subtree(name, depth)
        return subtree

    def _compute_ancestors(self, name: str) -> tuple[str, ...]:
        position = _position(name)
        index, ancestors = 0, []
        for depth in range(1, DEPTH_MAX + 1):
            if index == len(self._names) or self._positions[index] >= position:
                break
            ancestors.append(self._names[index])
            index = bisect_left(self._positions, _range_start(position, depth), index + 1)
        return tuple(ancestors)

    def _compute_subtree(self, name: str, depth: int) -> Subtree:
        if depth >= DEPTH_MAX:
            return Subtree((), 0)
        positions, position = self._positions, _position(name)
        first = bisect_right(positions, position)
        end = bisect_left(positions, _range_end(position, depth))
        children, index = [], first
        while index < end:
            children.append(self._names[index])
            index = bisect_left(positions, _range_end(positions[index], depth + 1), index)
        return Subtree(tuple(children), sum(positions[first:end]) % 2**32)

    def _copy(self) -> BroadcastTree:
        tree = BroadcastTree()
        tree._names, tree._positions = self._names[:], self._positions[:]
        return tree


def _position(name: str) -> int:
    digest = blake2b(name.encode("utf-8", "surrogateescape"), digest_size=POSITION_BITS // 8)
    return int.from_bytes(digest.digest())


def _range_start(position: int, depth: int) -> int:
    """Return the inclusive start of the range at `depth` that contains `position`."""
    free_bits = POSITION_BITS - BITS_PER_LEVEL * depth
    return position >> free_bits << free_bits


def _range_end(position: int, depth: int) -> int:
    """Return the exclusive end of the range at `depth` that contains `position`."""
    return _range_start(position, depth) + (1 << POSITION_BITS - BITS_PER_LEVEL * depth)
