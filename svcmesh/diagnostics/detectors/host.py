"""The agent's host: its address, disk and open files.

`measure` blocks, and needs no event loop.
"""

import errno
import os
import resource
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from msgspec import Struct

from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject

FREE_SHARE_MIN: Final = 0.05
FREE_BYTES_MIN: Final = 256 * 1024 * 1024
"""A disk with less of either is called full: the store alone may need so much at a time."""
WRITE_S_MAX: Final = 0.1
"""Every write of a key waits for two disks at least."""
WRITES: Final = 3
"""The quickest of so many counts: others may be busy for a moment."""
DESCRIPTORS_MIN: Final = 4096
DESCRIPTORS_SHARE_MAX: Final = 0.8


class DiskFacts(Struct, frozen=True):
    """The disk of a data directory."""

    folder: str
    free_bytes: int = 0
    total_bytes: int = 0
    write_s: float = 0.0
    error: str = ""
    """Why it cannot be written; the rest is not known then."""

    @property
    def is_full(self) -> bool:
        """Whether there is too little room for what may come."""
        return self.free_bytes < max(FREE_BYTES_MIN, FREE_SHARE_MIN * self.total_bytes)


class HostFacts(Struct, frozen=True):
    """What this process has of its host."""

    disk: DiskFacts | None = None
    """None: there is no data directory."""
    files_open: int = 0
    files_max: int = DESCRIPTORS_MIN
    lost_address: str = ""
    """What the agent is bound to, if the host does not have it any more."""


def measure(data_dir: Path | None, bind_addr: str) -> HostFacts:
    """Look; this writes to the disk."""
    files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return HostFacts(
        None if data_dir is None else _measure_disk(data_dir),
        files_open=len(os.listdir("/proc/self/fd")),
        files_max=files_max,
        lost_address="" if _has_address(bind_addr) else bind_addr,
    )


def _has_address(address: str) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _measure_disk(folder: Path) -> DiskFacts:
    try:
        usage = os.statvfs(folder)
        write_s = min(_write_s(folder) for _ in range(WRITES))
    except OSError as error:
        return DiskFacts(str(folder), error=error.strerror or str(error))
    unit = usage.f_frsize
    return DiskFacts(str(folder), usage.f_bavail * unit, usage.f_blocks * unit, write_s)


def _write_s(folder: Path) -> float:
    probe = folder / "doctor.tmp"
    began_at = time.monotonic()
    fd = os.open(probe, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.write(fd, bytes(4096))
        os.fsync(fd)
        return time.monotonic() - began_at
    finally:
        os.close(fd)
        probe.unlink(missing_ok=True)  # A concurrent measurement may have removed it.


def host_problems(facts: HostFacts, name: str) -> Iterator[Problem]:
    """What is wrong with the host of the agent of this name."""
    agent = ProblemSource(Subject.AGENT, name)
    if facts.lost_address:
        yield agent.degraded(
            f"its host does not have the address {facts.lost_address} any more",
            "Nobody reaches it there. Set bind_addr to that of now, and restart it.",
        )
    if (disk := facts.disk) is not None:
        where = f"data_dir {disk.folder}"
        if disk.error:
            yield agent.degraded(
                f"{where} cannot be written: {disk.error}",
                "Nothing can be registered there, and a server takes no part in the store.",
            )
        elif disk.is_full:
            yield agent.warning(
                f"{where}: only {disk.free_bytes // 2**20} MB are free on its disk",
                "When it is full, nothing can be registered, and a server takes no part in the "
                "store.",
            )
        if disk.write_s > WRITE_S_MAX:
            yield agent.warning(
                f"{where}: its disk takes {disk.write_s * 1000:.0f} ms for a write",
                "Every registration and key waits for it.",
            )
    how = "Raise LimitNOFILE in its unit, or `ulimit -Hn`."
    if facts.files_open > DESCRIPTORS_SHARE_MAX * facts.files_max:
        yield agent.warning(
            f"{facts.files_open} of {facts.files_max} files that it may open are open, one for "
            "each connection",
            how,
        )
    elif facts.files_max < DESCRIPTORS_MIN:
        yield agent.warning(
            f"may open only {facts.files_max} files, and each client that waits takes one",
            how,
        )
