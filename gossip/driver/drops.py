"""Counts dropped messages and logs them at a limited rate."""

import logging
from collections import Counter, deque
from math import inf
from typing import Final

from gossip.serf.drops import LATE_ANSWER
from gossip.swim.drops import TCP_PING_ONLY

LOG_INTERVAL_S: Final = 10.0
"""Minimum interval between log lines about dropped messages."""
_DETAIL_CHARACTERS_MAX: Final = 120
STREAM_UNUSED: Final = "stream-unused"
"""A TCP connection was closed before its first byte, as by a health check of the port."""
_ORDINARY: Final = ("payload-undelivered", "payload-for-nobody", LATE_ANSWER, STREAM_UNUSED)
"""Normal while a peer restarts or leaves, or when a new one answers a query that has ended.

Failure detection reports a longer absence, and a query's result shows who did not answer.
"""
_TCP_ONLY_COUNT: Final = 3
_TCP_ONLY_S: Final = 20.0
"""Probes that only TCP answers are logged from this many in this time.

A single one is normal if the peer started between the probe's UDP ping and its TCP ping.
"""

logger = logging.getLogger("gossip")


class DropLog:
    """Counts dropped messages by reason and periodically logs a summary.

    The set of reasons is fixed, so untrusted input cannot add counters without bound.
    """

    def __init__(self, counters: Counter[str]) -> None:
        self._counters = counters
        self._since_line: Counter[str] = Counter()
        self._line_due_at = 0.0
        self._tcp_only_at = deque([-inf] * _TCP_ONLY_COUNT, _TCP_ONLY_COUNT)

    def record(self, reason: str, *, now: float, source: object, detail: str = "") -> None:
        """Count a dropped message. If a log line is due, include this one as the example."""
        self._counters[f"dropped.{reason}"] += 1
        if reason == TCP_PING_ONLY:
            self._tcp_only_at.append(now)
        is_isolated = reason == TCP_PING_ONLY and now - self._tcp_only_at[0] > _TCP_ONLY_S
        if is_isolated or reason in _ORDINARY:
            logger.debug("%s: %s, %a", reason, source, detail[:_DETAIL_CHARACTERS_MAX])
            return
        self._since_line[reason] += 1
        if now < self._line_due_at:
            return
        self._line_due_at = now + LOG_INTERVAL_S
        counts = ", ".join(f"{name}: {count}" for name, count in self._since_line.items())
        self._since_line.clear()
        # The detail may contain untrusted bytes, so escape it with ascii().
        example = ascii(detail[:_DETAIL_CHARACTERS_MAX]) if detail else "no detail"
        logger.warning(
            "dropped gossip messages: %s (the last from %s, %s)", counts, source, example
        )
