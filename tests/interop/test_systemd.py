"""`svcmesh migrate host` under systemd, with the units of the Consul and svcmesh packages."""

import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.consul_agent import CONSUL
from tests.interop.machines import Machine, boot_machine
from tests.interop.processes import wait_until

pytestmark = pytest.mark.interop

ROOT = Path(__file__).parents[2]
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
CHECKOUT_DROP_IN = """\
[Service]
PrivateTmp=no
ProtectHome=no
"""
"""Relaxes the sandbox, because svcmesh runs from this checkout, which may be in /tmp or /home."""
USERS = "consul:x:991:991::/opt/consul:/bin/false\nsvcmesh:x:992:992::/var/lib/svcmesh:/bin/false\n"
GROUPS = "consul:x:991:\nsvcmesh:x:992:\n"


def write_files(folder: Path) -> None:
    """Write the files that the packages would install and Consul's configuration."""
    units = {"consul.service": CONSUL_UNIT}
    units["svcmesh.service"] = (ROOT / "packaging/debian/svcmesh.service").read_text()
    run = shlex.join([sys.executable, "-m", "svcmesh_cli"])
    files = {
        "etc/passwd": Path("/etc/passwd").read_text() + USERS,
        "etc/group": Path("/etc/group").read_text() + GROUPS,
        "usr/bin/svcmesh": f'#!/bin/sh\nexec {run} "$@"\n',
        "usr/bin/consul": f'#!/bin/sh\nexec {CONSUL} "$@"\n',
        "opt/consul/.keep": "",
        "etc/consul.d/consul.hcl": SETTINGS,
        "etc/svcmesh.d/examples/.keep": "",
        "etc/systemd/system/svcmesh.service.d/checkout.conf": CHECKOUT_DROP_IN,
        **{f"etc/systemd/system/{name}": text for name, text in units.items()},
    }
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    # Non-root users must be able to read the files, whatever umask an earlier test has set.
    for path in folder.rglob("*"):
        path.chmod(0o755)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    if CONSUL is None:
        pytest.skip("consul is not installed")
    write_files(tmp_path / "files")
    shared = [ROOT, Path(sys.prefix), Path(CONSUL).resolve().parent]
    with boot_machine(tmp_path, shared=shared) as booted:
        booted.shell("chown -R consul:consul /opt/consul /etc/consul.d")
        yield booted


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
