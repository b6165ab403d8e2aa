"""Tells lasting failures from those that are normal for a moment, as while a peer restarts."""

import logging
from typing import Final

BRIEF_S: Final = 15.0
"""Long enough for a restart of an agent, or for a leader election."""


class FailureStreak:
    """Consecutive failures of one operation. They become warnings once they last `BRIEF_S`."""

    def __init__(self) -> None:
        self._began_at: float | None = None

    def record(self, *, now: float) -> bool:
        """Record a failure. Return True if the failures have lasted `BRIEF_S`."""
        if self._began_at is None:
            self._began_at = now
        return now - self._began_at >= BRIEF_S

    def record_for_log(self, *, now: float) -> int:
        """Record a failure, and return the level at which to log it."""
        return logging.WARNING if self.record(now=now) else logging.INFO

    def end(self) -> None:
        self._began_at = None
