"""A clock for intervals that must include the time that the host spends suspended."""

import time

from svcmesh.lib.system import SUSPEND_AWARE_CLOCK


def boot_time() -> float:
    """Return monotonic seconds from a clock that keeps running while the host is suspended."""
    return time.clock_gettime(SUSPEND_AWARE_CLOCK)
