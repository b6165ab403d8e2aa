"""A hub's queue of updates for the dependents that it serves, and for the other hubs.

All recipients read from one log, each at its own position. The rate of packets is bounded, so under
load a recipient's turn comes less often, and its packets are fuller. A new recipient starts at the
oldest update, which gives it what it missed before it noticed the firewall.
"""

from collections import deque
from collections.abc import Callable
from itertools import islice
from math import inf
from typing import Final

from gossip.swim.hubs.topology import Topology

RETAINED_S: Final = 10.0
UPDATES_MAX: Final = 4096
"""Older and excess updates are dropped. Anti-entropy repairs what a recipient has missed."""
BATCH_PACKETS: Final = 64
PACKETS_PER_S: Final = 8000


class Fanout[T]:
    """Packs updates into packets of `room_bytes`, for each recipient in turn."""

    def __init__(self, topology: Topology, size_of: Callable[[T], int], *, room_bytes: int) -> None:
        self._topology, self._size_of, self._room_bytes = topology, size_of, room_bytes
        self._log: deque[tuple[float, T]] = deque(maxlen=UPDATES_MAX)
        self._end = 0
        """The position after the newest update. Positions count all updates ever added."""
        self._positions: dict[str, int] = {}
        """Each recipient's next update. The recipient that has waited longest comes first."""
        self._revision = 0
        self._has_unsent = False
        self._free_at = 0.0

    @property
    def deadline_at(self) -> float:
        """When `take_batch` is due, which may be in the past, or infinity."""
        topology = self._topology
        if not topology.is_hub or not (topology.dependents or self._positions):
            return inf
        return self._free_at if self._has_unsent or self._revision != topology.revision else inf

    def add(self, update: T, *, now: float) -> None:
        self._expire(now)
        self._log.append((now, update))
        self._end += 1
        self._has_unsent = True

    def take_batch(self, *, now: float) -> list[tuple[list[T], list[str]]]:
        """Return the updates of each packet to send now, and the names of its recipients."""
        self._expire(now)
        start = self._end - len(self._log)
        self._update_recipients(start)
        behind = (name for name, position in self._positions.items() if position < self._end)
        names = list(islice(behind, BATCH_PACKETS))
        packets: dict[int, tuple[list[T], list[str]]] = {}
        for name in names:
            position = self._positions.pop(name)
            if position < start:
                self._topology.overloaded_at, position = now, start
            if position not in packets:
                packets[position] = self._pack(position - start), []
            updates, recipients = packets[position]
            recipients.append(name)
            self._positions[name] = position + len(updates)
        self._has_unsent = min(self._positions.values(), default=self._end) < self._end
        self._free_at = now + BATCH_PACKETS / PACKETS_PER_S
        return [packet for packet in packets.values() if packet[0]]

    def _expire(self, now: float) -> None:
        while self._log and self._log[0][0] < now - RETAINED_S:
            self._log.popleft()

    def _update_recipients(self, start: int) -> None:
        topology = self._topology
        if self._revision == topology.revision:
            return
        self._revision = topology.revision
        names = [*topology.hubs, *topology.served()] if topology.dependents else []
        for name in self._positions.keys() - names:
            del self._positions[name]
        for name in names:
            self._positions.setdefault(name, start)

    def _pack(self, index: int) -> list[T]:
        """Return the updates from `index` in the log that fit in a packet, but at least one."""
        updates: list[T] = []
        room_bytes = self._room_bytes
        for _, update in islice(self._log, index, None):
            room_bytes -= self._size_of(update)
            if updates and room_bytes < 0:
                break
            updates.append(update)
        return updates
