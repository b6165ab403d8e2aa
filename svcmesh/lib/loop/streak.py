"""Tells a lasting condition from a brief one. It reads no clock."""

from math import inf


class Streak:
    """A series of events, which ends after `pause_s` seconds without one."""

    def __init__(self, *, pause_s: float) -> None:
        self._pause_s = pause_s
        self._first_at = self._last_at = -inf

    def note(self, *, now: float) -> None:
        if not self.is_active(now=now):
            self._first_at = now
        self._last_at = now

    def is_active(self, *, now: float) -> bool:
        return now - self._last_at < self._pause_s

    def length_s(self, *, now: float) -> float:
        """Return the time from the first event to the last, or 0 if the series has ended."""
        return self._last_at - self._first_at if self.is_active(now=now) else 0.0
