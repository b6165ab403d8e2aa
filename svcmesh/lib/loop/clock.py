"""A clock for intervals that must include the time that the host spends suspended."""

import time


def boot_time() -> float:
    """Return monotonic seconds from a clock that keeps running while the host is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)
