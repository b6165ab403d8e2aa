"""Detects problems with the agent's host: its bind address, disk and open file limit.

`measure` blocks and does not need an event loop.
"""

import errno
import os
import socket
import time
from collections.abc import Iterator, Mapping
from enum import StrEnum
from pathlib import Path
from typing import Final

from msgspec import Struct

from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject
from svcmesh.lib.system import IS_WINDOWS, descriptor_limit, open_descriptor_count

FREE_SHARE_MIN: Final = 0.05
FREE_BYTES_MIN: Final = 256 * 1024 * 1024
"""A disk below either minimum counts as full. The Raft store alone may need this much at once."""
WRITE_S_MAX: Final = 0.1
"""The slowest acceptable fsync. Every KV write waits for at least two servers' disks."""
WRITES: Final = 3
"""Number of test writes. The fastest is used, because the disk may be briefly busy."""
DESCRIPTORS_MIN: Final = 4096
DESCRIPTORS_SHARE_MAX: Final = 0.8
EXHAUSTED_BYTES: Final = 1024 * 1024
"""With less free space than this, any write may be the last that succeeds."""

_FAILING_ADVICE: Final = "Registrations on this agent fail, and a server cannot take part in Raft."
_LOW_ADVICE: Final = (
    "When the disk is full, registrations fail and a server cannot take part in Raft."
)


class DiskCode(StrEnum):
    """A disk problem, as an agent announces it in a gossip tag."""

    NONE = ""
    LOW = "low"
    FULL = "full"
    FAILING = "failing"


class DiskFacts(Struct, frozen=True):
    """Free space and write latency of the disk that holds the data directory."""

    directory: str
    free_bytes: int = 0
    total_bytes: int = 0
    write_s: float = 0.0
    error: str = ""
    """Why the directory is not writable. If set, the sizes and the latency are unknown."""

    @property
    def is_full(self) -> bool:
        """Whether free space is below `FREE_BYTES_MIN` or `FREE_SHARE_MIN`."""
        return self.free_bytes < max(FREE_BYTES_MIN, FREE_SHARE_MIN * self.total_bytes)

    @property
    def code(self) -> DiskCode:
        """The problem to announce to the other agents."""
        if self.error:
            is_out_of_space = self.error in map(os.strerror, (errno.ENOSPC, errno.EDQUOT))
            return DiskCode.FULL if is_out_of_space else DiskCode.FAILING
        return DiskCode.LOW if self.is_full else DiskCode.NONE


class HostFacts(Struct, frozen=True):
    """The disk, file descriptor and address state of the agent's host."""

    disk: DiskFacts | None = None
    """None if the agent has no data directory."""
    files_open: int = 0
    files_max: int = DESCRIPTORS_MIN
    lost_address: str = ""
    """The agent's bind address if the host no longer has it, otherwise empty."""


def measure(data_dir: Path | None, bind_addr: str) -> HostFacts:
    """Measure the host's disk, open files and bind address. Blocks on test writes to `data_dir`."""
    return HostFacts(
        None if data_dir is None else _measure_disk(data_dir),
        files_open=open_descriptor_count(),
        files_max=descriptor_limit(),
        lost_address="" if _has_address(bind_addr) else bind_addr,
    )


def estimate_disk(directory: Path) -> DiskCode:
    """Return the state of the disk that holds `directory`, judged without a test write.

    This blocks if the file system is stalled.
    """
    try:
        usage = os.statvfs(directory)
    except OSError:
        return DiskCode.FAILING
    free_bytes = usage.f_bavail * usage.f_frsize
    if free_bytes < EXHAUSTED_BYTES or (usage.f_files and not usage.f_favail):
        return DiskCode.FULL
    if not os.access(directory, os.W_OK):
        return DiskCode.FAILING
    return DiskFacts(str(directory), free_bytes, usage.f_blocks * usage.f_frsize).code


def _has_address(address: str) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _measure_disk(directory: Path) -> DiskFacts:
    try:
        usage = os.statvfs(directory)
        write_s = min(_write_s(directory) for _ in range(WRITES))
    except OSError as error:
        return DiskFacts(str(directory), error=error.strerror or str(error))
    unit = usage.f_frsize
    return DiskFacts(str(directory), usage.f_bavail * unit, usage.f_blocks * unit, write_s)


def _write_s(directory: Path) -> float:
    probe = directory / "doctor.tmp"
    started_at = time.monotonic()
    fd = os.open(probe, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.write(fd, bytes(4096))
        os.fsync(fd)
        return time.monotonic() - started_at
    finally:
        os.close(fd)
        probe.unlink(missing_ok=True)  # A concurrent measurement may have removed it.


def reported_disk_problems(disks: Mapping[str, str], own_name: str) -> Iterator[Problem]:
    """Yield the disk problems that other agents announce, given their codes by node name."""
    for name, code in disks.items():
        if name == own_name:
            continue  # `host_problems` has the details.
        agent = ProblemSource(Subject.AGENT, name)
        if code == DiskCode.LOW:
            yield agent.warning(
                "has little free space on the disk of its data_dir", _LOW_ADVICE, is_predicate=True
            )
        else:
            reason = "is full" if code == DiskCode.FULL else "is read-only, hung or failing"
            yield agent.degraded(
                f"cannot write its data_dir: the disk {reason}", _FAILING_ADVICE, is_predicate=True
            )


def host_problems(facts: HostFacts, name: str) -> Iterator[Problem]:
    """Yield the address, disk and open file problems of the host of node `name`."""
    agent = ProblemSource(Subject.AGENT, name)
    if facts.lost_address:
        yield agent.degraded(
            f"its host no longer has the address {facts.lost_address}",
            "The agent is unreachable. Set bind_addr to the current address and restart it.",
        )
    if (disk := facts.disk) is not None:
        where = f"data_dir {disk.directory}"
        if disk.error:
            yield agent.degraded(
                f"{where} cannot be written: {disk.error}",
                _FAILING_ADVICE,
            )
        elif disk.is_full:
            yield agent.warning(
                f"{where}: only {disk.free_bytes // 2**20} MB are free on its disk",
                _LOW_ADVICE,
            )
        if disk.write_s > WRITE_S_MAX:
            yield agent.warning(
                f"{where}: its disk takes {disk.write_s * 1000:.0f} ms for a write",
                "This slows every registration and KV write.",
            )
    advice = "Raise LimitNOFILE in its systemd unit, or `ulimit -Hn`."
    if facts.files_open > DESCRIPTORS_SHARE_MAX * facts.files_max:
        yield agent.warning(
            f"has {facts.files_open} of at most {facts.files_max} files open (one per connection)",
            advice,
            is_predicate=True,
        )
    elif facts.files_max < DESCRIPTORS_MIN and not IS_WINDOWS:  # There, the limit is fixed.
        yield agent.warning(
            f"may open only {facts.files_max} files, and each blocking query's connection uses one",
            advice,
            is_predicate=True,
        )
