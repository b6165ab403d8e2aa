"""Containers that run systemd, for tests of the Debian package and its units.

systemd runs as PID 1 in separate namespaces, including a network namespace, on a temporary overlay
of the host's file system. The host is not changed.
"""

import contextlib
import os
import shlex
import shutil
import subprocess
import time
import uuid
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from tests.interop.processes import wait_until

SYSTEMD = Path("/lib/systemd/systemd")
CGROUPS = [Path("/sys/fs/cgroup", name) for name in ("systemd", "unified", ".")]
"""Where systemd's cgroup hierarchies can be. A host with both cgroup v1 and v2 has the first two.

A container needs its own cgroup in each, or its units would share cgroups with other containers.
"""
BOOTED_S = 30.0

BOOT = """\
set -e
umask 022
mount -t tmpfs tmpfs {place}
mkdir {place}/upper {place}/work {place}/root
mount -t overlay overlay -o lowerdir=/,upperdir={place}/upper,workdir={place}/work {place}/root
cd {place}/root
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
mkdir sys/fs/cgroup/systemd
mount -t cgroup -o none,name=systemd,xattr cgroup sys/fs/cgroup/systemd ||
    mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs tmpfs run
mount -t tmpfs tmpfs tmp
mount -t tmpfs tmpfs etc/systemd/system
for path in {shared}; do mkdir -p .$path && mount --rbind $path .$path; done
mount --rbind /dev dev
cp -r {files}/. .
ip link set lo up
pivot_root . mnt
umount -l mnt
exec env -i container=test PATH=/usr/sbin:/usr/bin:/sbin:/bin {systemd} --unit=basic.target
"""


class Machine:
    """A container that runs systemd."""

    def __init__(self, init_pid: int) -> None:
        """Attach to the container whose systemd has the host PID `init_pid`."""
        self.init_pid = init_pid
        self._inside = ["nsenter", f"--target={init_pid}", "--all", "--wd"]

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the container as root."""
        # Set the umask, because a library that another test uses may have changed it.
        return subprocess.run(
            [*self._inside, *command], capture_output=True, text=True, umask=0o022
        )

    def shell(self, script: str) -> str:
        """Run a shell script as root, assert that it succeeds, and return its output."""
        done = self.run("env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "sh", "-ec", script)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def state(self, unit: str) -> str:
        """Return the output of `systemctl is-active` for `unit`."""
        return self.run("systemctl", "is-active", unit).stdout.strip()


@contextlib.contextmanager
def boot_machine(folder: Path, *, shared: Iterable[Path]) -> Iterator[Machine]:
    """Boot a container, and kill it on exit. Skip the test if it cannot boot on this host.

    The contents of `folder / "files"` are copied to its root directory. The `shared` directories
    are mounted at their paths on the host.
    """
    if not SYSTEMD.exists():
        pytest.skip("systemd is not installed")
    spaces = ["--fork", "--kill-child", "--pid", "--mount", "--net", "--uts", "--ipc", "--cgroup"]
    unshare = ["unshare", *spaces, "--propagation=private"]
    if shutil.which("unshare") is None or subprocess.run([*unshare, "true"]).returncode:
        pytest.skip("no permission to create namespaces (unshare)")
    (folder / "place").mkdir()
    script = BOOT.format(
        place=folder / "place",
        files=folder / "files",
        shared=shlex.join(map(str, dict.fromkeys(shared))),
        systemd=SYSTEMD,
    )
    name = f"svcmesh-test-{uuid.uuid4()}"
    groups = [root / name for root in CGROUPS if (root / "cgroup.procs").exists()]
    if not groups:
        pytest.skip("control groups are not mounted")
    try:
        for group in groups:
            group.mkdir()
    except OSError as error:
        pytest.skip(f"no permission to create control groups: {error}")
    enter = "".join(f"echo $$ >{group}/cgroup.procs && " for group in groups)
    enter += f"exec {shlex.join([*unshare, 'sh', '-c', script])}"
    with (folder / "log").open("wb") as log:
        boot = subprocess.Popen(["sh", "-c", enter], stdout=log, stderr=log)
    try:
        booted_by = time.monotonic() + BOOTED_S
        # Wait for systemd first: until then, commands would run on the host's file system.
        while (first := booted(boot)) is None or Machine(first).state("basic.target") != "active":
            if boot.poll() is not None or time.monotonic() > booted_by:
                pytest.skip(f"systemd cannot be booted here: {(folder / 'log').read_text()}")
            time.sleep(0.1)
        yield Machine(first)
    finally:
        boot.kill()
        boot.wait()
        wait_until(lambda: not any(map(remove, groups)), what=f"the cgroups {name} are empty")


def booted(boot: subprocess.Popen[bytes]) -> int | None:
    """Return the host PID of the container's PID 1, or None if that is not systemd yet."""
    children = Path(f"/proc/{boot.pid}/task/{boot.pid}/children")
    try:
        first = int(children.read_text())
        return first if Path(f"/proc/{first}/comm").read_text() == "systemd\n" else None
    except OSError, ValueError:
        return None


def remove(group: Path) -> list[Path]:
    """Remove a cgroup tree. Return the first cgroup that cannot be removed in a list, or []."""
    for folder, _, __ in os.walk(group, topdown=False):
        try:
            os.rmdir(folder)
        except OSError:
            return [Path(folder)]
    return []
