"""Chooses how many processes run the quick tests, within a container's CPU and memory limits."""

import math
import os
from pathlib import Path

import psutil

EXTRA_WORKERS = 4
"""Many tests wait, so there are more workers than cores."""
WORKERS_MAX = 16
"""Each worker takes seconds to start, and the longest test file bounds the gain."""
WORKER_BYTES = 512 * 2**20


def worker_count():
    has_affinity = hasattr(os, "sched_getaffinity")
    cores = len(os.sched_getaffinity(0)) if has_affinity else os.cpu_count() or 1
    return workers_for(cores, psutil.virtual_memory().total, Path("/"))


def workers_for(cores, memory_bytes, root):
    """Return the number of workers for a machine whose /proc and /sys are in `root`."""
    for group in _own_cgroups(root):
        # The first file of each call is from cgroup v2, and the others are from v1.
        match _read_limits(group, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota, period]:
                cores = min(cores, math.ceil(quota / period))
        match _read_limits(group, "memory.max", "memory.limit_in_bytes"):
            case [limit]:
                memory_bytes = min(memory_bytes, limit)
    # The main process and the type checker need as much memory as two workers.
    fitting = memory_bytes // WORKER_BYTES - 2
    return max(1, min(cores + EXTRA_WORKERS, fitting, WORKERS_MAX))


def _own_cgroups(root):
    """Yield the directories of this process's control groups, and those of their parents."""
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        own = Path(path.lstrip("/"))
        for group in (own, *own.parents):
            yield root / "sys/fs/cgroup" / controllers / group


def _read_limits(group, *names):
    """Return the numbers in a group's files. "max" and -1, which mean no limit, are left out."""
    return [int(word) for name in names for word in _read(group / name).split() if word.isdigit()]


def _read(path):
    try:
        return path.read_text()
    except OSError:
        return ""
