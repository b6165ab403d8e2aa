"""The agents that systemd would start at a boot during or after `svcmesh migrate host`."""

import os
from pathlib import Path

import pytest

from cli.commands.migrate import migrate_host, process_control
from cli.commands.migrate.process_control import SystemdUnit
from cli.errors import CommandError
from svcmesh.errors import StorageError
from svcmesh.migration.host.handover import Handover
from tests.cli.migrate.consul_agent import SERVICES, answer, store_event
from tests.cli.migrate.helpers import member

CONSUL, SVCMESH = "consul.service", "svcmesh.service"


class Systemd:
    """Replaces `systemctl` on a host where Consul's unit is enabled and svcmesh's is not."""

    def __init__(self, folder: Path, data_dir) -> None:
        self._folder, self._data_dir = folder, data_dir
        self.handover = Handover(folder / "own")
        self.enabled, self.masked = {CONSUL}, set()
        self.refused = ""
        """The subcommand that fails."""
        self.boots = []
        """The value of `next_boot` after each call."""

    @property
    def next_boot(self) -> set[str]:
        has_condition = any(self._folder.glob(f"etc/{CONSUL}.d/*.conf"))
        blocked = {CONSUL} if has_condition and self.handover.is_migrated else set()
        return self.enabled - self.masked - blocked

    def __call__(self, *arguments: str) -> str:
        match arguments:
            case verb, *_ if verb == self.refused:
                raise CommandError(f"systemctl {verb}: refused")
            case "show", *_:
                return str(os.getpid())
            case "stop", "consul.service":
                self.handover.mark_migrated()
            case "stop", "svcmesh.service":
                self._data_dir.close()
            case "enable", unit:
                self.enabled.add(unit)
            case "disable", unit:
                self.enabled.discard(unit)
            case "mask", unit:
                self.masked.add(unit)
            case "unmask", unit:
                self.masked.discard(unit)
        self.boots.append(self.next_boot)
        return ""


@pytest.fixture
def systemd(tmp_path, monkeypatch, api, waiting):
    fake = Systemd(tmp_path, waiting)
    (tmp_path / "run").mkdir()
    folders = {"runtime": tmp_path / "run", "local": tmp_path / "etc"}
    monkeypatch.setattr(SystemdUnit.__init__, "__kwdefaults__", folders)
    monkeypatch.setattr(process_control, "RUNTIME_UNITS", folders["runtime"])
    monkeypatch.setattr(process_control, "_systemctl", fake)
    monkeypatch.setattr(migrate_host, "TAKEOVER_TIMEOUT_S", 0.0)
    answer(api)
    api.answer("/v1/agent/services", SERVICES)
    api.answer("/v1/catalog/node/web-1", {"Services": {"worker-7": {}}})
    api.answer("/v1/agent/service/deregister/worker-7", "")
    return fake


@pytest.fixture
def migrate(run, config):
    return lambda *flags: run("migrate", "host", f"-config-file={config}", *flags)


def fail_verification(api):
    api.answer("/v1/agent/check-results", "broken", status=500)


def test_some_agent_would_start_at_every_step_of_a_migration_and_its_rollback(systemd, migrate):
    assert migrate().status == 0
    assert systemd.next_boot == {SVCMESH}
    assert migrate("-back").status == 0
    assert systemd.next_boot == {CONSUL}
    assert all(systemd.boots)


def test_failed_verification_after_the_cutover_leaves_consul_blocked(systemd, migrate, api):
    answer(api, Server=True)
    api.answer("/v1/agent/services", SERVICES)
    api.answer("/v1/agent/members", [member("h1", svcmesh_server="1", counts="2:svcmesh")])
    api.then("/v1/event/list", [], index=1)
    api.then("/v1/event/list", [store_event(1, say="moved")], index=2)
    fail_verification(api)
    result = migrate()
    assert (result.status, "missing on this host" in result.err) == (1, True)
    assert systemd.next_boot == {SVCMESH}


@pytest.mark.parametrize("refused", ["", "enable", "mask"])
def test_automatic_rollback_restores_consul_despite_systemctl_errors(
    systemd, migrate, api, refused
):
    systemd.refused = refused
    fail_verification(api)
    assert "This host was rolled back to Consul" in migrate().err
    assert systemd.next_boot == {CONSUL}
    assert all(systemd.boots)


def test_refused_migration_changes_no_unit(systemd, migrate, api):
    answer(api, Datacenter="dc9")
    assert "something would be lost" in migrate().err
    assert (systemd.next_boot, systemd.boots) == ({CONSUL}, [])


def test_unit_that_cannot_be_enabled_is_reported_and_consul_is_still_blocked(systemd, migrate):
    systemd.refused = "enable"
    result = migrate()
    assert (result.status, result.err) == (1, "systemctl enable: refused\n")
    assert systemd.next_boot == set()


def test_second_run_blocks_consul_on_a_host_that_svcmesh_has_taken_over(systemd, migrate):
    systemd.handover.mark_migrated()
    assert migrate().status == 0
    assert systemd.next_boot == {SVCMESH}
    assert all(systemd.boots)


def test_failed_rollback_leaves_svcmesh_enabled(systemd, migrate, monkeypatch, tmp_path):
    def fail(_):
        raise StorageError("read-only file system")

    assert migrate().status == 0
    monkeypatch.setattr(Handover, "mark_rolled_back", fail)
    assert "read-only file system" in migrate("-back").err
    assert systemd.next_boot == {SVCMESH}
    assert not any((tmp_path / "run").iterdir()), "svcmesh must stop and restart normally again"
