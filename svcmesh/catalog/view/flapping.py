"""Which checks come and go, by their latest changes. No I/O.

From the 4th change in ten minutes on a check flaps, until it was quiet for as long. The cost is
that of a change, and nothing for checks that keep their state.
"""

from collections import deque
from typing import Final

from msgspec import Struct

from svcmesh.catalog.records import HealthStatus, is_maintenance

CHANGES_MIN: Final = 4
QUIET_S: Final = 600.0
STEADY_S: Final = QUIET_S / CHANGES_MIN
"""Who flaps changes more often than that: what is out for longer is out."""
CHECKS_MAX: Final = 10_000
"""That have changed lately; the latest are remembered."""

CheckKey = tuple[str, str, str]
"""The id of an agent's node, or else the name of one without an agent, and the check's id."""


class Flaps(Struct):
    """One check that changes."""

    times: deque[float]
    """Of the latest changes."""
    changes: int = 0
    """Since it was quiet last."""
    since_utc: float = 0.0
    """When the first of them was."""
    goes_out: bool = False
    """It is critical at times, and not only a warning."""
    text: str = ""
    """What it said when it was not passing last."""

    def is_out(self, status: str, *, now_utc: float) -> bool:
        """Whether it has been critical for too long to be taken for one that comes back."""
        return status == HealthStatus.CRITICAL and now_utc - self.times[-1] >= STEADY_S


class FlapDetector:
    """Invariant: in the order of their latest changes, and none that has been quiet."""

    def __init__(self) -> None:
        self._changed: dict[CheckKey, Flaps] = {}
        self._flapping: dict[CheckKey, Flaps] = {}

    def note(self, key: CheckKey, old: str, new: str, text: str = "", *, now_utc: float) -> None:
        """A check has changed. That it came or went, `old` or `new` being empty, does not count."""
        if not new:
            self._forget(key)
            return
        if not old or is_maintenance(key[-1]):
            return
        one = self._changed.pop(key, None) or Flaps(deque(maxlen=CHANGES_MIN), since_utc=now_utc)
        one.times.append(now_utc)
        one.changes += 1
        one.goes_out |= HealthStatus.CRITICAL in (old, new)
        if new != HealthStatus.PASSING:
            one.text = text
        self._changed[key] = one
        if one.changes >= CHANGES_MIN and now_utc - one.times[0] < QUIET_S:
            self._flapping[key] = one
        self._forget_quiet(now_utc)

    def flapping(self, *, now_utc: float) -> dict[CheckKey, Flaps]:
        """Checks that go on changing."""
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
