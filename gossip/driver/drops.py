"""Counts dropped messages and logs them at a limited rate."""

import logging
from collections import Counter
from typing import Final

LOG_INTERVAL_S: Final = 10.0
"""Minimum interval between log lines about dropped messages."""
_DETAIL_CHARACTERS_MAX: Final = 120

logger = logging.getLogger("gossip")


class DropLog:
    """Counts dropped messages by reason and periodically logs a summary.

    The set of reasons is fixed, so untrusted input cannot add counters without bound.
    """

    def __init__(self, counters: Counter[str]) -> None:
        self._counters = counters
        self._since_line: Counter[str] = Counter()
        self._line_due_at = 0.0

    def record(self, reason: str, *, now: float, source: object, detail: str = "") -> None:
        """Count a dropped message. If a log line is due, include this one as the example."""
        self._counters[f"dropped.{reason}"] += 1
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
