"""A clock for intervals that must include the time that the host spends suspended."""

from svcmesh.lib.system import suspend_aware_time


def boot_time() -> float:
    """Return monotonic seconds from a clock that keeps running while the host is suspended."""
    return suspend_aware_time()
