"""The local network coordinate, and a cache of other members' coordinates (11).

Coordinates arrive in acks. Each is validated before use, because one bad peer could otherwise
distort the coordinates of the whole pool.
"""

from collections.abc import Callable
from itertools import islice
from random import Random
from typing import Final

from gossip.errors import DecodeError
from gossip.serf import drops
from gossip.serf.vivaldi import RTT_S_MAX, Vivaldi, is_believable
from gossip.swim.effects import MessageDropped
from gossip.types import MemberName
from gossip.wire.messages import Coordinate
from gossip.wire.serf_values import decode_coordinate_untrusted, encode_coordinate

_LATENCY_SAMPLES: Final = 3
_PAYLOAD_BYTES_MAX: Final = 256
"""Larger payloads are re-encoded before caching. A plain coordinate is always smaller."""


class Coordinates:
    """The local member's network coordinate and its cache of peer coordinates.

    Invariant: only members that have not been reaped have an entry; the owner calls `forget`.
    """

    def __init__(self, *, rng: Random, emit: Callable[[MessageDropped], None]) -> None:
        self._vivaldi = Vivaldi(rng=rng)
        self._emit = emit
        # Coordinates stay encoded and latencies are tuples because a simulated pool has one entry
        # per pair of members, and most are replaced before they are read.
        self._cache: dict[MemberName, tuple[bytes, tuple[float, ...]]] = {}
        """Each member's latest encoded coordinate and recent round-trip times, most recently
        updated last.
        """
        self._update_count = 0
        self._payload: bytes | None = None
        """The encoded local coordinate, cached until it changes."""

    @property
    def own(self) -> Coordinate:
        """This member's coordinate."""
        return self._vivaldi.coordinate

    def ack_payload(self) -> bytes:
        """Return the local coordinate, encoded as an ack payload."""
        if self._payload is None:
            self._payload = encode_coordinate(self._vivaldi.coordinate)
        return self._payload

    def cached(self, name: MemberName) -> Coordinate | None:
        """Return the coordinate from a member's latest ack, or None if there is none."""
        entry = self._cache.get(name)
        return None if entry is None else decode_coordinate_untrusted(entry[0])

    def updates_since(self, after: int) -> tuple[int, list[MemberName]]:
        """Return the update count and the members whose coordinates may have changed.

        `after` is the count that the previous call returned. A count above the current one predates
        a restart, so all cached members are returned.
        """
        since = self._update_count - after
        return self._update_count, list(
            islice(reversed(self._cache), since if since >= 0 else None)
        )

    def handle_ack(self, name: MemberName, payload: bytes, rtt_s: float) -> None:
        """Cache the coordinate in a member's ack, and update the local one using `rtt_s`."""
        try:
            coordinate = decode_coordinate_untrusted(payload)
        except DecodeError as error:
            self._emit(MessageDropped(error.reason, name))
            return
        if not is_believable(coordinate):
            self._emit(MessageDropped(drops.ABSURD_COORDINATE, name))
            return
        if len(payload) > _PAYLOAD_BYTES_MAX:
            payload = encode_coordinate(coordinate)
        entry = self._cache.pop(name, None)
        self._update_count += 1
        samples = () if entry is None else entry[1]
        if not 0.0 <= rtt_s <= RTT_S_MAX:
            self._cache[name] = (payload, samples)
            self._emit(MessageDropped(drops.ABSURD_RTT, name))
            return
        samples = (*samples[1 - _LATENCY_SAMPLES :], rtt_s)
        self._cache[name] = (payload, samples)
        # Use the median of recent samples, so that one stall on either side has no effect.
        self._vivaldi.update(coordinate, sorted(samples)[len(samples) // 2])
        self._payload = None

    def forget(self, name: MemberName) -> None:
        """Remove a member's cached coordinate and latency samples."""
        self._cache.pop(name, None)
