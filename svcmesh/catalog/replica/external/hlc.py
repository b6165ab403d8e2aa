"""Hybrid logical clock: wall-clock milliseconds plus a counter that breaks ties.

See Kulkarni et al., "Logical Physical Clocks and Consistent Snapshots" (2014). A timestamp is one
integer, milliseconds << 16 | counter, so timestamps compare directly.

No timestamp is rejected. An agent whose clock is hours ahead therefore wins every conflict until
the other agents' timestamps catch up. It logs a warning if its clock differs from its peers'
median.
"""

from svcmesh.lib.loop.bounded_dict import BoundedDict

COUNTER_BITS = 16
READING_MAX = 2**63 - 1
PEERS_MAX = 64


class HybridClock:
    """A hybrid logical clock whose timestamps exceed all it has issued or received."""

    def __init__(self) -> None:
        self._last = 0

    def tick(self, *, wall_ms: int) -> int:
        """Advance the clock and return the timestamp for a new write."""
        self._last = min(max(wall_ms << COUNTER_BITS, self._last + 1), READING_MAX)
        return self._last

    def witness(self, reading: int) -> None:
        """Advance the clock to a peer's timestamp, however far ahead that is."""
        self._last = min(max(self._last, reading), READING_MAX - 1)


class PeerClocks:
    """Estimates the local wall clock's offset from the latest sample of each recent peer."""

    def __init__(self) -> None:
        self._drift_ms: BoundedDict[str, int] = BoundedDict(PEERS_MAX)

    def note(self, peer: str, *, peer_ms: int, local_ms: int) -> None:
        """Record the offset between a peer's wall clock and the local one."""
        self._drift_ms[peer] = local_ms - peer_ms

    def forget(self, peer: str) -> None:
        self._drift_ms.pop(peer, None)

    @property
    def drift_s(self) -> float:
        """The local clock's offset from the peers' median; positive if it is ahead.

        With an even number of peers, the local clock is included to break the tie.
        """
        found = list(self._drift_ms.values())
        ordered = sorted(found if len(found) % 2 else [*found, 0])
        return ordered[len(ordered) // 2] / 1000
