"""`svcmesh migrate host` under systemd, with the units of the Consul and svcmesh packages.

systemd runs as PID 1 in separate namespaces, including a network namespace, on a temporary overlay
of the host's file system. The host is not changed.
"""

import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.processes import wait_until
from tests.interop.test_consul_pool import CONSUL

pytestmark = pytest.mark.interop

ROOT = Path(__file__).parents[2]
SYSTEMD = Path("/lib/systemd/systemd")
CGROUPS = (Path("/sys/fs/cgroup/systemd"), Path("/sys/fs/cgroup"))
"""The root of systemd's cgroup hierarchy with cgroup v1 and v2, respectively."""
BOOTED_S = 30.0

BOOT = """\
set -e
umask 022
mount -t tmpfs tmpfs {place}
mkdir {place}/upper {place}/work {place}/root
mount -t overlay overlay -o lowerdir=/,upperdir={place}/upper,workdir={place}/work {place}/root
cd {place}/root
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
mkdir sys/fs/cgroup/systemd
mount -t cgroup -o none,name=systemd,xattr cgroup sys/fs/cgroup/systemd ||
    mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs tmpfs run
mount -t tmpfs tmpfs tmp
mount -t tmpfs tmpfs etc/systemd/system
for path in {needed}; do mkdir -p .$path && mount --rbind $path .$path; done
mount --rbind /dev dev
cp -r {files}/. .
chown -R 991:991 opt/consul etc/consul.d
ip link set lo up
pivot_root . mnt
umount -l mnt
exec env -i container=test PATH=/usr/sbin:/usr/bin:/sbin:/bin {systemd} --unit=basic.target
"""

CONSUL_UNIT = """\
[Unit]
Description="HashiCorp Consul - A service mesh solution"
Requires=network-online.target
After=network-online.target
ConditionFileNotEmpty=/etc/consul.d/consul.hcl

[Service]
EnvironmentFile=-/etc/consul.d/consul.env
User=consul
Group=consul
ExecStart=/usr/bin/consul agent -config-dir=/etc/consul.d/
ExecReload=/bin/kill --signal HUP $MAINPID
KillMode=process
KillSignal=SIGTERM
Restart=on-failure
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"""
SETTINGS = """\
node_name = "web-1"
bind_addr = "127.0.0.1"
data_dir = "/opt/consul"
retry_join = ["127.0.0.2"]
service { name = "web", port = 80 }
"""
SVCMESH_SETTINGS = """\
data_dir = "/var/lib/svcmesh"
consul {
  servers = ["127.0.0.2:8500"]
  data_dir = "/opt/consul"
}
"""
CHECKOUT_DROP_IN = """\
[Service]
PrivateTmp=no
ProtectHome=no
"""
"""Relaxes the sandbox, because svcmesh runs from this checkout, which may be in /tmp or /home."""
USERS = "consul:x:991:991::/opt/consul:/bin/false\nsvcmesh:x:992:992::/var/lib/svcmesh:/bin/false\n"
GROUPS = "consul:x:991:\nsvcmesh:x:992:\n"


def write_files(folder: Path) -> None:
    """Write the files that the packages would install and an operator would configure."""
    units = {"consul.service": CONSUL_UNIT}
    units["svcmesh.service"] = (ROOT / "packaging/debian/svcmesh.service").read_text()
    run = shlex.join([sys.executable, "-m", "cli"])
    files = {
        "etc/passwd": Path("/etc/passwd").read_text() + USERS,
        "etc/group": Path("/etc/group").read_text() + GROUPS,
        "usr/bin/svcmesh": f'#!/bin/sh\nexec {run} "$@"\n',
        "usr/bin/consul": f'#!/bin/sh\nexec {CONSUL} "$@"\n',
        "opt/consul/.keep": "",
        "etc/consul.d/consul.hcl": SETTINGS,
        "etc/svcmesh.d/consul.hcl": SETTINGS,
        "etc/svcmesh.d/zz-guest.hcl": SVCMESH_SETTINGS,
        "etc/systemd/system/svcmesh.service.d/checkout.conf": CHECKOUT_DROP_IN,
        **{f"etc/systemd/system/{name}": text for name, text in units.items()},
    }
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    # Non-root users must be able to read the files, whatever umask an earlier test has set.
    for path in folder.rglob("*"):
        path.chmod(0o755)


class Machine:
    """A container that runs systemd."""

    def __init__(self, init_pid: int) -> None:
        """Attach to the container whose systemd has the host PID `init_pid`."""
        self._inside = ["nsenter", f"--target={init_pid}", "--all", "--wd=/"]

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the container as root."""
        return subprocess.run([*self._inside, *command], capture_output=True, text=True)

    def state(self, unit: str) -> str:
        """Return the output of `systemctl is-active` for `unit`."""
        return self.run("systemctl", "is-active", unit).stdout.strip()


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    if CONSUL is None:
        pytest.skip("no Consul binary: put one into PATH, or its path into CONSUL_BINARY")
    if not SYSTEMD.exists():
        pytest.skip("systemd is not installed")
    spaces = ["--fork", "--kill-child", "--pid", "--mount", "--net", "--uts", "--ipc", "--cgroup"]
    unshare = ["unshare", *spaces, "--propagation=private"]
    if shutil.which("unshare") is None or subprocess.run([*unshare, "true"]).returncode:
        pytest.skip("no permission to create namespaces (unshare)")
    write_files(tmp_path / "files")
    (tmp_path / "place").mkdir()
    needed = dict.fromkeys([ROOT, Path(sys.prefix), Path(CONSUL).resolve().parent])
    script = BOOT.format(
        place=tmp_path / "place",
        files=tmp_path / "files",
        needed=shlex.join(map(str, needed)),
        systemd=SYSTEMD,
    )
    group = next(filter(Path.is_dir, CGROUPS), CGROUPS[0]) / f"svcmesh-test-{os.getpid()}"
    try:
        group.mkdir()
    except OSError as error:
        pytest.skip(f"no permission to create control groups: {error}")
    enter = f"echo $$ >{group}/cgroup.procs && exec {shlex.join([*unshare, 'sh', '-c', script])}"
    with (tmp_path / "log").open("wb") as log:
        boot = subprocess.Popen(["sh", "-c", enter], stdout=log, stderr=log)
    try:
        booted_by = time.monotonic() + BOOTED_S
        # Wait for systemd first: until then, commands would run on the host's file system.
        while (first := booted(boot)) is None or Machine(first).state("basic.target") != "active":
            if boot.poll() is not None or time.monotonic() > booted_by:
                pytest.skip(f"systemd cannot be booted here: {(tmp_path / 'log').read_text()}")
            time.sleep(0.1)
        yield Machine(first)
    finally:
        boot.kill()
        boot.wait()
        wait_until(lambda: not remove(group), what=f"{group} is empty")


def booted(boot: subprocess.Popen[bytes]) -> int | None:
    """Return the host PID of the container's PID 1, or None if that is not systemd yet."""
    children = Path(f"/proc/{boot.pid}/task/{boot.pid}/children")
    try:
        first = int(children.read_text())
        return first if Path(f"/proc/{first}/comm").read_text() == "systemd\n" else None
    except (OSError, ValueError):
        return None


def remove(group: Path) -> list[Path]:
    """Remove a cgroup tree. Return the first cgroup that cannot be removed in a list, or []."""
    for folder, _, __ in os.walk(group, topdown=False):
        try:
            os.rmdir(folder)
        except OSError:
            return [Path(folder)]
    return []


def test_host_migrates_survives_a_consul_start_and_rolls_back(machine: Machine) -> None:
    server = "consul agent -dev -node=server -bind=127.0.0.2 -client=127.0.0.2"
    assert machine.run("systemd-run", "--unit=server", *server.split()).returncode == 0
    assert machine.run("systemctl", "enable", "--now", "consul").returncode == 0
    catalog = "http://127.0.0.2:8500/v1/catalog/service/web"

    def is_known() -> bool:
        read = f"from urllib.request import urlopen; print(urlopen({catalog!r}).read())"
        return "web-1" in machine.run(sys.executable, "-c", read).stdout

    def unknown() -> str:
        journal = machine.run("journalctl", "-u", "consul").stdout
        return f"Consul's catalog has the service\n{journal[-5000:]}"

    wait_until(is_known, what=unknown)
    migration = machine.run("svcmesh", "migrate", "host")
    assert migration.returncode == 0, (
        migration.stderr + machine.run("journalctl", "-u", "svcmesh").stdout
    )
    assert (machine.state("svcmesh"), machine.state("consul")) == ("active", "inactive")
    assert machine.run("systemctl", "is-enabled", "svcmesh").stdout == "enabled\n"
    assert is_known()

    # Simulate configuration management, such as Puppet, restarting the stopped Consul service.
    machine.run("systemctl", "unmask", "consul")
    machine.run("systemctl", "start", "consul")
    assert (machine.state("svcmesh"), machine.state("consul")) == ("active", "inactive")

    rollback = machine.run("svcmesh", "migrate", "host", "-back")
    assert rollback.returncode == 0, rollback.stderr
    assert (machine.state("svcmesh"), machine.state("consul")) == ("inactive", "active")
    assert machine.run("systemctl", "is-enabled", "svcmesh").stdout == "disabled\n"
    wait_until(is_known, what=unknown)
