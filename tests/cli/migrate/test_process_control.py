"""Tests for stopping and starting agents, with a fake `systemctl` that logs its calls."""

import subprocess
import sys
from pathlib import Path

import pytest

from cli.commands.migrate.process_control import (
    CommandController,
    SystemdUnit,
    consul_program,
    svcmesh_killed,
)
from cli.errors import CommandError
from svcmesh.lib.disk.data_dir import DataDir, lock_holder

SYSTEMCTL = """#!/bin/sh
echo "$@" >> {folder}/calls
cat {folder}/run/consul.service.d/*.conf >> {folder}/calls 2>/dev/null
[ "$1" != show ] || echo {pid}
[ "$1" != {refused} ] || {{ echo "it exists" >&2; exit 1; }}
"""


@pytest.fixture
def unit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SystemdUnit:
    fake_systemctl(tmp_path, monkeypatch)
    return SystemdUnit("consul.service", runtime=tmp_path / "run", local=tmp_path / "etc")


def fake_systemctl(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, refused: str = "nothing", pid: int = 7
) -> None:
    program = tmp_path / "bin/systemctl"
    program.parent.mkdir(exist_ok=True)
    program.write_text(SYSTEMCTL.format(folder=tmp_path, refused=refused, pid=pid))
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:/bin:/usr/bin")


def calls(tmp_path: Path) -> list[str]:
    return (tmp_path / "calls").read_text().splitlines()


def test_unit_is_killed_and_cleanup_waits_until_the_next_start(
    unit: SystemdUnit, tmp_path: Path
) -> None:
    unit.kill()
    found = calls(tmp_path)
    stop = found.index("stop consul.service")
    assert "daemon-reload" in found[:stop]
    assert {"ExecStop=", "KillSignal=SIGKILL", "Restart=no"} <= {*found[stop:]}
    assert "SuccessExitStatus=SIGKILL" in found[stop:], "or it is listed as failed"
    assert "daemon-reload" not in found[stop:]
    unit.start()
    assert "start consul.service" in calls(tmp_path)
    assert calls(tmp_path)[-1] == "daemon-reload"
    assert not (tmp_path / "run/consul.service.d").exists()


def test_killing_a_unit_that_is_not_running_fails(
    unit: SystemdUnit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_systemctl(tmp_path, monkeypatch, pid=0)
    with pytest.raises(CommandError, match=r"consul\.service is not running.* -unit"):
        unit.kill()
    assert calls(tmp_path) == ["show --property=MainPID --value consul.service"]


@pytest.mark.parametrize("refused", ["nothing", "mask"])
def test_start_condition_stays_until_the_unit_is_started(
    unit: SystemdUnit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, refused: str
) -> None:
    fake_systemctl(tmp_path, monkeypatch, refused=refused)
    unit.block_start(tmp_path / "over")
    (condition,) = (tmp_path / "etc/consul.service.d").iterdir()
    assert f"ConditionPathExists=!{tmp_path}/over" in condition.read_text()
    assert calls(tmp_path)[-1] == "mask consul.service"
    unit.allow_start()
    assert calls(tmp_path)[-1] == "unmask consul.service"
    assert condition.exists()
    unit.start()
    assert not condition.exists()


def test_shell_commands_run_and_report_failures(tmp_path: Path) -> None:
    program = CommandController(f"echo ended > {tmp_path}/said", "exit 3")
    program.kill()
    assert (tmp_path / "said").read_text() == "ended\n"
    with pytest.raises(CommandError, match="-start: exit status 3"):
        program.start()


@pytest.mark.parametrize("line", ["sleep 9", "trap '' TERM; sleep 9"])
def test_hanging_shell_command_times_out(monkeypatch: pytest.MonkeyPatch, line: str) -> None:
    monkeypatch.setattr("cli.commands.migrate.process_control.COMMAND_TIMEOUT_S", 0.1)
    with pytest.raises(CommandError, match="-stop: timed out"):
        CommandController(line, "true").kill()


def test_incomplete_or_conflicting_flags_are_rejected() -> None:
    with pytest.raises(CommandError, match="both -stop and -start"):
        consul_program("true", None, None)
    with pytest.raises(CommandError, match="either -unit, or"):
        consul_program("true", "true", "consul-agent")


def test_svcmesh_agent_is_found_by_its_data_directory_lock_and_killed(tmp_path: Path) -> None:
    with svcmesh_killed(tmp_path):
        pass
    holding = (
        "import sys, time; from pathlib import Path; "
        "from svcmesh.lib.disk.data_dir import DataDir; "
        f"d = DataDir(Path('{tmp_path}')); print('held', flush=True); time.sleep(60)"
    )
    with subprocess.Popen([sys.executable, "-c", holding], stdout=subprocess.PIPE) as agent:
        assert agent.stdout is not None
        assert agent.stdout.readline() == b"held\n"
        assert lock_holder(tmp_path) == agent.pid
        with svcmesh_killed(tmp_path):
            assert lock_holder(tmp_path) is None
        assert agent.wait() == -9
    DataDir(tmp_path).close()
