"""When a signal makes the agent leave."""

import signal

import pytest

from svcmesh.agent.host import leave_policy, notify
from svcmesh.agent.host.leave_policy import LeavePolicy
from svcmesh.config import load_config


@pytest.mark.parametrize(
    ("on_terminate", "on_shutdown", "systemd", "leaves"),
    [
        (False, True, "", True),
        (False, True, "stopping", True),
        (False, True, "running", False),
        (False, False, "stopping", False),
        (False, False, "", False),
        (True, True, "running", True),
    ],
)
async def test_leave_on_shutdown_does_not_apply_to_a_restart_by_systemd(
    monkeypatch: pytest.MonkeyPatch,
    on_terminate: bool,
    on_shutdown: bool,
    systemd: str,
    leaves: bool,
) -> None:
    async def is_stopping() -> bool | None:
        return systemd == "stopping" if systemd else None

    monkeypatch.setattr(leave_policy, "is_host_shutting_down", is_stopping)
    hcl = f"leave_on_terminate = {on_terminate} leave_on_shutdown = {on_shutdown}".lower()
    config = load_config({"data-dir": "/data", "bind": "127.0.0.1", "hcl": (hcl,)}, [])
    assert await LeavePolicy().should_leave(config, signal.SIGTERM) is leaves


async def test_leave_on_shutdown_applies_if_systemd_does_not_respond(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv(notify.VARIABLE, "/run/notify")
    monkeypatch.setattr(notify, "_SYSTEM_STATE_COMMAND", ("sleep", "600"))
    monkeypatch.setattr(notify, "SYSTEMCTL_TIMEOUT_S", 0.1)
    hcl = "leave_on_terminate = false leave_on_shutdown = true"
    config = load_config({"data-dir": "/data", "bind": "127.0.0.1", "hcl": (hcl,)}, [])
    assert await LeavePolicy().should_leave(config, signal.SIGTERM)
    assert "cannot tell whether the host is shutting down" in caplog.text


CGROUP_V2 = "0::/system.slice/mesh.service\n"
CGROUP_V1 = "3:cpu:/system.slice/other.service\n1:name=systemd:/system.slice/mesh.service\n"
RESTART = "71 mesh.service restart running"


class Host:
    """The files of a client agent's host, whose `systemctl` lists a job for `mesh.service`."""

    def __init__(self, folder):
        self.settings, self.name = folder / "agent.hcl", folder / "hostname"
        self.cgroups, self.jobs = folder / "cgroup", folder / "jobs"
        self.name.write_text("old")
        self.cgroups.write_text(CGROUP_V2)
        self.jobs.write_text(RESTART)
        systemctl = folder / "systemctl"
        systemctl.write_text(f'#!/bin/sh\n[ "$5" = mesh.service ] && cat {self.jobs}\n')
        systemctl.chmod(0o755)

    def configure(self, text):
        self.settings.write_text(text if "data_dir" in text else f'data_dir = "/data"\n{text}')

    def start(self, text=""):
        self.configure(text)
        self._config = load_config({"bind": "127.0.0.1"}, [self.settings])
        self._policy = LeavePolicy()

    async def leaves(self):
        return await self._policy.should_leave(self._config, signal.SIGTERM)


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = Host(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setenv(notify.VARIABLE, "/run/notify")
    monkeypatch.setattr(notify, "SYSTEMCTL_TIMEOUT_S", 60.0)
    monkeypatch.setattr(notify, "_CGROUPS", host.cgroups)
    monkeypatch.setattr(leave_policy, "_HOST_NAME_FILE", host.name)
    return host


@pytest.mark.parametrize(
    ("cgroups", "jobs", "leaves"),
    [
        (CGROUP_V2, RESTART, False),
        (CGROUP_V1, RESTART, False),
        (CGROUP_V2, "71 mesh.service stop running", True),
        (CGROUP_V2, "", True),
        ("0::/system.slice/other.service\n", RESTART, True),
        ("0::/\n", RESTART, True),
    ],
)
async def test_default_client_stays_only_if_its_own_unit_restarts(host, cgroups, jobs, leaves):
    host.start()
    host.cgroups.write_text(cgroups)
    host.jobs.write_text(jobs)
    assert await host.leaves() is leaves


async def test_default_client_leaves_if_systemd_does_not_manage_it(host, monkeypatch):
    monkeypatch.delenv(notify.VARIABLE)
    host.start()
    assert await host.leaves()


@pytest.mark.parametrize(
    ("edit", "leaves"),
    [
        ('log_level = "debug"', False),
        ('service { name = "web" }', False),
        ('node_name = "other"', True),
        ('node_id = "0b6f7f0c-3c0e-4f6b-8a51-7d2c9e4b1a33"', True),
        ('datacenter = "dc2"', True),
        ('data_dir = "/other"', True),
        ('retry_join = ["10.0.0.9"]', True),
        ('start_join = ["10.0.0.9"]', True),
        ("invalid", True),
    ],
)
async def test_restart_as_another_member_or_with_invalid_files_leaves(host, edit, leaves):
    host.start()
    host.configure(edit)
    assert await host.leaves() is leaves


@pytest.mark.parametrize(("settings", "leaves"), [("", True), ('node_name = "n1"', False)])
async def test_renamed_host_leaves_unless_its_node_name_is_set(host, settings, leaves):
    host.start(settings)
    host.name.write_text("new")
    assert await host.leaves() is leaves


async def test_explicit_leave_on_terminate_also_applies_to_a_restart(host):
    host.start("leave_on_terminate = true")
    assert await host.leaves()
