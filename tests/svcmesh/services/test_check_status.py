"""How the status of a local check is logged, survives a restart, and expires its service."""

import asyncio
import time

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.services import last_states
from svcmesh.services.checks import runner
from svcmesh.services.persistence import LastState, PersistedState, load_persisted
from svcmesh.services.probes.kind import ProbeResult
from svcmesh.services.probes.tcp import TcpProbe
from tests.support.patience import until
from tests.svcmesh.services.checks.tables import CRITICAL, PASSING, check
from tests.svcmesh.services.world import Published, local_state, play, service, ttl


class Target:
    """Stands in for the target of all probes."""

    def __init__(self) -> None:
        self.result, self.probes = ProbeResult(CRITICAL, "refused"), 0

    async def probe(self, *_: object, **__: object) -> ProbeResult:
        self.probes += 1
        return self.result

    async def wait_for_probes(self, count: int) -> None:
        wanted = self.probes + count
        await until(lambda: self.probes >= wanted)


@pytest.fixture
def target(monkeypatch) -> Target:
    target = Target()
    monkeypatch.setattr(runner, "run_probe", target.probe)
    return target


@pytest.mark.parametrize(
    ("settings", "output", "message"),
    [
        ({}, "refused\nmore", "check c is now critical: refused"),
        ({"status": PASSING}, "refused", "check c is now critical: refused"),
        ({}, "", "check c is now critical: "),
        ({"failures_before_critical": 10**6}, "refused", "check c is now critical: refused"),
        (
            {"failures_before_critical": 10**6, "status": PASSING},
            "refused",
            "check c failed, but has not reached its failure threshold: refused",
        ),
    ],
)
def test_first_failure_of_a_new_check_is_logged_once(
    tmp_path, caplog, target, settings, output, message
) -> None:
    async def story(local, published, data_dir) -> None:
        for _ in range(2):
            await local.register_check(check(interval_s=0.005, **settings))
            await target.wait_for_probes(3)

    caplog.set_level("INFO")
    target.result = ProbeResult(CRITICAL, output)
    play(tmp_path, story)
    assert [line for line in caplog.messages if line.startswith("check c ")] == [message]


def test_first_failure_of_a_new_target_is_logged(tmp_path, caplog, target) -> None:
    async def story(local, published, data_dir) -> None:
        for port in (1, 2):
            await local.register_check(check("c", TcpProbe(f"127.0.0.1:{port}"), interval_s=0.005))
            await target.wait_for_probes(2)

    caplog.set_level("INFO")
    play(tmp_path, story)
    assert caplog.messages.count("check c is now critical: refused") == 2


@pytest.mark.parametrize("boot", ["1234", ""])
@pytest.mark.parametrize(("is_crash", "status"), [(True, CRITICAL), (False, PASSING)])
def test_failure_thresholds_protect_a_restored_status_only_after_a_clean_stop(
    tmp_path, monkeypatch, target, boot: str, is_crash: bool, status: HealthStatus
) -> None:
    monkeypatch.setattr(last_states, "SAVE_PAUSE_S", 0.0)
    monkeypatch.setattr(last_states, "boot_id", lambda: boot)
    definition = check(interval_s=0.005, failures_before_critical=10**6)
    saved = []

    async def first(local, published, data_dir) -> None:
        target.result = ProbeResult(PASSING, "ok")
        local.load(PersistedState(), [], [definition])
        await until(lambda: load_persisted(data_dir).last_states)
        saved.append(load_persisted(data_dir))

    async def second(local, published, data_dir) -> None:
        target.result = ProbeResult(CRITICAL, "refused")
        local.load(saved[0] if is_crash else load_persisted(data_dir), [], [definition])
        assert published.statuses == {"c": PASSING}
        await target.wait_for_probes(2)
        assert published.statuses == {"c": status}

    play(tmp_path, first)
    play(tmp_path, second)


async def test_old_status_is_not_restored_on_a_system_without_boot_ids(monkeypatch) -> None:
    monkeypatch.setattr(last_states, "boot_id", lambda: "")
    state = LastState("c", PASSING, "ok", 1.0, last_states.UNKNOWN_BOOT)
    published = Published()
    local = local_state(DataDir(None), published)
    local.load(PersistedState(last_states=[state]), [], [check()])
    assert published.statuses == {"c": CRITICAL}
    await local.close()


async def test_status_taken_over_from_consul_is_probed_early_with_thresholds(
    monkeypatch, target
) -> None:
    monkeypatch.setattr(last_states, "boot_id", lambda: "1234")
    saved = PersistedState(last_states=[LastState("c", PASSING, "ok", 0.0, "1234")])
    published = Published()
    local = local_state(DataDir(None), published)
    local.load(saved, [], [check(interval_s=3600.0, failures_before_critical=2)])
    await until(lambda: local.running.table["c"].last_result is CRITICAL)
    assert published.statuses == {"c": PASSING}
    await local.close()


def test_expiry_spares_a_service_whose_registration_is_being_saved(tmp_path, monkeypatch) -> None:
    async def story(local, published, data_dir) -> None:
        commit = GroupCommitter.commit

        async def commit_slowly(committer, plan) -> None:
            await asyncio.sleep(0.05)
            await commit(committer, plan)

        expiring = replace(ttl("c", "web"), deregister_after_s=0.01)
        await local.register_service(service("web", 80, expiring))
        monkeypatch.setattr(GroupCommitter, "commit", commit_slowly)
        await local.register_service(service("web", 81, replace(expiring, deregister_after_s=60)))
        # This waits for the expiry, which was first in line for the service's lock.
        await local.register_check(ttl("other", "web"))
        assert published.ports == {"web": 81}

    play(tmp_path, story)


@pytest.mark.parametrize(
    ("saved_in", "current"),
    [("", "1234"), ("1234", "")],
    ids=["saved by 1.5.0", "boot ID is now unreadable"],
)
async def test_recent_status_is_restored_unless_a_reboot_is_certain(monkeypatch, saved_in, current):
    monkeypatch.setattr(last_states, "boot_id", lambda: current)
    state = LastState("c", PASSING, "ok", time.time() + 15, probed_in_boot=saved_in)
    published = Published()
    local = local_state(DataDir(None), published)
    local.load(PersistedState(last_states=[state]), [], [check()])
    assert published.statuses == {"c": PASSING}
    await local.close()
