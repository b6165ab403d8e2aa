"""Hybrid logical clock: wall-clock milliseconds plus a counter that breaks ties.

See Kulkarni et al., "Logical Physical Clocks and Consistent Snapshots" (2014). A timestamp is one
integer, milliseconds << 16 | counter, so timestamps compare directly.

No timestamp is rejected, but the clock does not follow one that is far in the future. One host's
wrong time would otherwise stop all agents' timestamps from measuring time, long after its
correction. Such a timestamp affects only the writes that replace its record (`store.py`).
"""

from collections.abc import Iterable

from svcmesh.lib.loop.bounded_dict import BoundedDict

COUNTER_BITS = 16
READING_MAX = 2**63 - 1
PEERS_MAX = 64
AHEAD_MS_MAX = 60_000


def plausible_max(wall_ms: int) -> int:
    """Return the highest timestamp that the clock follows at the wall-clock time `wall_ms`."""
    return (wall_ms + AHEAD_MS_MAX) << COUNTER_BITS


class HybridClock:
    """A hybrid logical clock that stays within `AHEAD_MS_MAX` of the wall clock."""

    def __init__(self) -> None:
        self._issued = 0
        self.highest = 0
        """The highest timestamp issued or received, however far ahead that is."""

    def tick(self, *, wall_ms: int) -> int:
        """Return the timestamp for a new write. It exceeds `highest`, if that is plausible."""
        limit = plausible_max(wall_ms)
        last = self.highest if self.highest < limit else self._issued
        following = last + 1 if last < limit else 0
        self._issued = min(max(wall_ms << COUNTER_BITS, following), READING_MAX)
        self.witness(self._issued)
        return self._issued

    def witness(self, reading: int) -> None:
        """Record the timestamp of a record that was stored."""
        if reading > self.highest:
            self.highest = min(reading, READING_MAX - 1)


class PeerClocks:
    """Estimates the local wall clock's offset from the latest sample of each recent peer."""

    def __init__(self) -> None:
        self._drift_ms: BoundedDict[str, int] = BoundedDict(PEERS_MAX)

    def note(self, peer: str, *, peer_ms: int, local_ms: int) -> None:
        """Record the offset between a peer's wall clock and the local one."""
        self._drift_ms[peer] = local_ms - peer_ms

    def forget(self, peer: str) -> None:
        self._drift_ms.pop(peer, None)

    def keep_only(self, peers: Iterable[str]) -> None:
        """Discard the samples of all other peers."""
        for peer in set(self._drift_ms).difference(peers):
            self.forget(peer)

    @property
    def drift_s(self) -> float:
        """The local clock's offset from the peers' median; positive if it is ahead.

        With an even number of peers, the local clock is included to break the tie.
        """
        found = list(self._drift_ms.values())
        ordered = sorted(found if len(found) % 2 else [*found, 0])
        return ordered[len(ordered) // 2] / 1000
