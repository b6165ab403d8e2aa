"""Compares clusters by their lineages: their IDs, and those of the clusters that they replaced."""

from collections.abc import Sequence


def are_unrelated(first: Sequence[str], second: Sequence[str]) -> bool:
    """Return whether two lineages share no cluster ID. An empty one is unknown, not unrelated."""
    return bool(first and second) and set(first).isdisjoint(second)
