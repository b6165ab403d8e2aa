"""The shapes of firewalls between client agents.

The comparison of versions also loads this with earlier releases, so it imports none of svcmesh.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import permutations

SHAPES = ("hub", "zones", "dmz", "one-way")
"""Clients reach no other client; only their half; all except a few; the other half one way."""


def blocked_pairs[T](shape: str, clients: Sequence[T]) -> Iterator[tuple[T, T]]:
    """Yield each source and target that a firewall separates. The DMZ has the first clients."""
    dmz_size = 3 if len(clients) > 12 else 1
    is_blocked: Callable[[int, int], bool] = {
        "open": lambda _a, _b: False,
        "hub": lambda _a, _b: True,
        "zones": lambda a, b: a % 2 != b % 2,
        "dmz": lambda a, b: (a < dmz_size) != (b < dmz_size),
        "one-way": lambda a, b: a % 2 > b % 2,
        "outbound-only": lambda _a, b: b < dmz_size,
    }[shape]
    for a, b in permutations(range(len(clients)), 2):
        if is_blocked(a, b):
            yield clients[a], clients[b]
