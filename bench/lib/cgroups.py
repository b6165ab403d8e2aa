"""CPU limits for agents, as a quota for every 100 ms like those of Kubernetes. Needs root."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

CGROUPS_V1, CGROUPS_V2 = Path("/sys/fs/cgroup/cpu"), Path("/sys/fs/cgroup")
PERIOD_US = 100_000


@contextmanager
def cpu_limit(cores: float) -> Iterator[Path]:
    """Create a temporary cgroup with a CPU quota. Write a PID to the yielded file to add it."""
    is_v1, quota_us = CGROUPS_V1.is_dir(), round(cores * PERIOD_US)
    group = Path(tempfile.mkdtemp(prefix="svcmesh-bench-", dir=CGROUPS_V1 if is_v1 else CGROUPS_V2))
    try:
        if is_v1:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (group / "cpu.cfs_quota_us").write_text(str(quota_us))
        else:
            (group / "cpu.max").write_text(f"{quota_us} {PERIOD_US}")
        yield group / "cgroup.procs"
    finally:
        group.rmdir()
