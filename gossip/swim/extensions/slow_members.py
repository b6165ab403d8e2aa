"""Tracks which members were slow recently, so that the ring monitor does not add to their load.

A few more messages can delay the acks of a process that is starved of CPU until it is suspected.
The gossip about that suspicion then overloads it until it is declared dead.
"""

from typing import Final

from gossip.types import MemberName

SPARED_INTERVALS: Final = (0, 4, 8, 16, 32)
"""The probe intervals for which a member is spared after its first, second and further delays."""
RECOVERY_INTERVALS: Final = 6
"""The count of delays starts over once a member has been probed this long without one."""


class SlowMembers:
    """Exponential backoff for the probes of each slow member."""

    def __init__(self, probe_interval_s: float) -> None:
        self._interval_s = probe_interval_s
        self._delays: dict[MemberName, tuple[int, float]] = {}
        """Each member's number of recent delays, and the time until which it is spared."""

    def is_spared(self, name: MemberName, *, now: float) -> bool:
        """Return True if the member must not be probed now."""
        return name in self._delays and now < self._delays[name][1]

    def record(self, name: MemberName, *, now: float) -> None:
        """Record that a member's ack was late, although its host is reachable."""
        since = now - RECOVERY_INTERVALS * self._interval_s
        self._delays = {
            key: (n, until) for key, (n, until) in self._delays.items() if until > since
        }
        count, _ = self._delays.get(name, (0, now))
        intervals = SPARED_INTERVALS[min(count, len(SPARED_INTERVALS) - 1)]
        self._delays[name] = count + 1, now + intervals * self._interval_s
