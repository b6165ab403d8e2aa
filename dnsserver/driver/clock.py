"""A clock for lifetimes that other machines have set, such as the TTLs of forwarded records."""

import time
from typing import Final

from dnsserver.driver import system

STEP_S_MIN: Final = 1.0
"""The smallest advance of the wall clock that is treated as time spent in a pause."""


class ElapsedClock:
    """Counts seconds, including those for which the machine was suspended. It never goes back.

    A paused virtual machine sees only that its wall clock is set forward, so such steps count too.
    """

    def __init__(self) -> None:
        self._booted_utc = time.time() - system.uptime_s()
        self._paused_s = 0.0

    def now(self) -> float:
        uptime_s = system.uptime_s()
        step_s = time.time() - uptime_s - self._booted_utc
        if abs(step_s) >= STEP_S_MIN:
            self._booted_utc += step_s
            self._paused_s += max(step_s, 0.0)
        return uptime_s + self._paused_s
