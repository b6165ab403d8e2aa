"""Detection of flapping health checks. No I/O.

A check is flapping from its fourth status change in ten minutes until it has been stable for ten
minutes. Checks whose status does not change cost nothing.
"""

from collections import deque
from typing import Final

from msgspec import Struct

from svcmesh.catalog.records import HealthStatus, is_maintenance

CHANGES_MIN: Final = 4
QUIET_S: Final = 600.0
STEADY_S: Final = QUIET_S / CHANGES_MIN
"""A check that stays critical for this long has a failure of its own, apart from its flapping."""
CHECKS_MAX: Final = 10_000
"""Maximum number of tracked checks. The most recently changed are retained."""

CheckKey = tuple[str, str, str]
"""The agent's node ID (or empty), the external node's name (or empty), and the check ID."""


class Flaps(Struct):
    """The recent status changes of one check."""

    times: deque[float]
    """Unix times of the latest changes."""
    changes: int = 0
    """The number of changes since the check was last stable."""
    since_utc: float = 0.0
    """When the first of those changes happened."""
    goes_out: bool = False
    """Whether the check has been critical, rather than only warning."""
    text: str = ""
    """The check's output when it last changed to a non-passing status."""

    def is_out(self, status: str, *, now_utc: float) -> bool:
        """Return whether the check has been critical for too long to count as flapping."""
        return status == HealthStatus.CRITICAL and now_utc - self.times[-1] >= STEADY_S


class FlapDetector:
    """Detects flapping checks. Tracked checks are ordered by last change, and expire."""

    def __init__(self) -> None:
        self._changed: dict[CheckKey, Flaps] = {}
        self._flapping: dict[CheckKey, Flaps] = {}

    def note(self, key: CheckKey, old: str, new: str, text: str = "", *, now_utc: float) -> None:
        """Record a check's status change. An empty `old` or `new` is not counted as a flap."""
        if not new:
            self._forget(key)
            return
        if not old or is_maintenance(key[-1]):
            return
        flaps = self._changed.pop(key, None) or Flaps(deque(maxlen=CHANGES_MIN), since_utc=now_utc)
        flaps.times.append(now_utc)
        flaps.changes += 1
        flaps.goes_out |= HealthStatus.CRITICAL in (old, new)
        if new != HealthStatus.PASSING:
            flaps.text = text
        self._changed[key] = flaps
        if flaps.changes >= CHANGES_MIN and now_utc - flaps.times[0] < QUIET_S:
            self._flapping[key] = flaps
        self._forget_quiet(now_utc)

    def flapping(self, *, now_utc: float) -> dict[CheckKey, Flaps]:
        """Return the checks that are currently flapping."""
        self._forget_quiet(now_utc)
        return dict(self._flapping)

    def _forget_quiet(self, now_utc: float) -> None:
        while self._changed:
            key, oldest = next(iter(self._changed.items()))
            # A change dated far ahead is from before the clock was set back.
            if abs(now_utc - oldest.times[-1]) < QUIET_S and len(self._changed) <= CHECKS_MAX:
                return
            self._forget(key)

    def _forget(self, key: CheckKey) -> None:
        self._changed.pop(key, None)
        self._flapping.pop(key, None)
