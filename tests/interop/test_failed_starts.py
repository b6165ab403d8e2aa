"""Each way in which a start can fail under systemd, with the packaged unit.

docs/operate/restarts.md#failed-starts says whether the agent is retried, and whether the DNS and
HTTP ports close.
"""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from svcmesh.lib.kept_sockets import FAILED_STARTS_MAX
from tests.interop.machines import Machine, boot_machine
from tests.interop.processes import require_program, wait_until
from tests.interop.releases import ROOT

pytestmark = pytest.mark.interop

UNIT = "/etc/systemd/system/svcmesh.service"
AGENT = "/usr/bin/svcmesh agent -config-dir=/etc/svcmesh.d"
FILES = {
    "usr/bin/svcmesh": f'#!/bin/sh\nexec {sys.executable} -m svcmesh_cli "$@"\n',
    "usr/bin/wrapper": f"#!/bin/sh\n{AGENT}\nexit $?\n",
    "usr/bin/crash": "#!/bin/sh\nkill -KILL $$\n",
    "opt/click/click.py": "raise ImportError",
    "opt/agent/sitecustomize.py": "import sys; sys.modules['svcmesh.agent.process'] = None",
    "etc/svcmesh.d/agent.hcl": """
        data_dir = "/var/lib/svcmesh"
        bind_addr = "127.0.0.1"
        pid_file = "/run/svcmesh/pid"
        server = true
        bootstrap = true
    """,
    # The checkout may be in /tmp or /home.
    f"{UNIT[1:]}.d/checkout.conf": "[Service]\nPrivateTmp=no\nProtectHome=no\nRestartSec=0.1\n",
}


class Failure(NamedTuple):
    drop_in: str
    is_retried: bool
    closes_ports: bool = True


def command(line: str) -> str:
    return f"ExecStart=\nExecStart={line}"


FAILURES = {
    # Before the agent's code runs
    "mistyped-flag": Failure(command(f"{AGENT} -log-levle=debug"), False),
    "missing-program": Failure(command("/usr/bin/missing"), False),
    "failing-launcher": Failure(command("/bin/false"), False),
    "broken-installation": Failure("Environment=PYTHONPATH=/opt/click", False),
    "unknown-user": Failure("User=missing", False),
    "failing-pre-command": Failure("ExecStartPre=/bin/false", False),
    # In the agent
    "invalid-configuration": Failure(command(f"{AGENT} -bind=10.0.0.300"), False),
    "missing-address": Failure(command(f"{AGENT} -bind=192.0.2.99"), True),
    "missing-data-dir": Failure(command(f"{AGENT} -data-dir=/mnt/late/data"), True),
    "failed-join": Failure(command(f"{AGENT} -join=127.0.0.1:1"), True),
    "internal-error": Failure("Environment=PYTHONPATH=/opt/agent", True),
    # The exceptions that the manual names
    "missing-environment-file": Failure("EnvironmentFile=/missing", True, False),
    "early-signal": Failure(command("/usr/bin/crash"), True, False),
    "early-timeout": Failure(command("/bin/sleep 60") + "\nTimeoutStartSec=0.2", True, False),
    "early-success": Failure(command("/bin/true"), True, False),
}


@pytest.fixture(scope="module")
def booted(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    require_program("ss")
    folder = tmp_path_factory.mktemp("machine")
    unit = (ROOT / "packaging/debian/svcmesh.service").read_text()
    for name, text in (FILES | {UNIT[1:]: unit}).items():
        (folder / "files" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "files" / name).write_text(text)
    for path in (folder / "files").rglob("*"):
        path.chmod(0o755)
    with boot_machine(folder, shared=[ROOT, Path(sys.prefix)]) as machine:
        machine.shell("id svcmesh || useradd --system --user-group svcmesh")
        yield machine


@pytest.fixture
def machine(booted: Machine) -> Machine:
    """A machine with a running agent, whose sockets systemd has stored."""
    edit_unit(booted, "")
    booted.shell("systemctl stop svcmesh; systemctl start svcmesh")
    assert open_ports(booted) == int(show(booted, "NFileDescriptorStore")) == 3
    return booted


def edit_unit(machine: Machine, lines: str) -> None:
    machine.shell(f"echo '[Service]\n{lines}' >{UNIT}.d/override.conf; systemctl daemon-reload")


def show(machine: Machine, name: str) -> str:
    return machine.shell(f"systemctl show svcmesh --value -p {name}").strip()


def open_ports(machine: Machine) -> int:
    return len(machine.shell("ss -Hlntu '( sport = 8500 or sport = 8600 )'").splitlines())


def wait_for(machine: Machine, condition) -> None:
    def journal() -> str:
        return machine.run("journalctl", "--unit=svcmesh", "--lines=40").stdout

    wait_until(condition, what=journal, within_s=90, every_s=0.3)


@pytest.mark.parametrize("failure", FAILURES.values(), ids=FAILURES)
def test_failed_start(machine: Machine, failure: Failure) -> None:
    edit_unit(machine, failure.drop_in)
    assert machine.run("systemctl", "restart", "svcmesh").returncode

    if failure.is_retried:
        wait_for(machine, lambda: int(show(machine, "NRestarts")) > FAILED_STARTS_MAX)
    else:
        wait_for(machine, lambda: machine.state("svcmesh") == "failed")
        assert show(machine, "NRestarts") == "0"
    if failure.closes_ports:
        assert show(machine, "NFileDescriptorStore") == "0"
        wait_for(machine, lambda: not open_ports(machine))
    else:
        assert open_ports(machine) == 3


WRAPPER = command("/usr/bin/wrapper") + "\nNotifyAccess=all\nWatchdogSec=0"
UNIT_OF_1_4 = "Restart=on-failure\nRestartForceExitStatus=\nRestartPreventExitStatus=78"


@pytest.mark.parametrize("drop_in", ["", UNIT_OF_1_4, WRAPPER], ids=["unit", "1.4.0", "wrapper"])
def test_crashed_agent_is_restarted_at_the_first_attempt(machine: Machine, drop_in: str) -> None:
    edit_unit(machine, drop_in)
    # The wrapper's first start fails, because it holds the sockets of the previous agent.
    machine.run("systemctl", "restart", "svcmesh")
    wait_for(machine, lambda: machine.state("svcmesh") == "active")
    restarts = int(show(machine, "NRestarts"))

    machine.shell("kill -KILL $(cat /run/svcmesh/pid)")

    wait_for(machine, lambda: int(show(machine, "NRestarts")) > restarts)
    wait_for(machine, lambda: machine.state("svcmesh") == "active")
    assert (int(show(machine, "NRestarts")), open_ports(machine)) == (restarts + 1, 3)
