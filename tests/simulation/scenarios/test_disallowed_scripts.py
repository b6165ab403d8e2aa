"""A script check that was registered over HTTP, after `enable_script_checks` is turned off."""

import pytest

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.probes.docker import DockerProbe
from svcmesh.services.probes.kind import ProbeResult
from svcmesh.services.probes.script import ScriptProbe

SCRIPT = {"Args": ["check-db"], "Interval": "10s"}


@pytest.fixture(autouse=True)
def commands(monkeypatch):
    """Record and pass each command, because a simulated agent cannot start processes."""
    started = []

    async def probe(self, _context):
        started.append(self)
        return ProbeResult(HealthStatus.PASSING, "fine")

    monkeypatch.setattr(ScriptProbe, "probe", probe)
    monkeypatch.setattr(DockerProbe, "probe", probe)
    return started


def stop_and_disallow(cluster, **check):
    """Return a stopped agent with a passing script check of `db`, which it may no longer run."""
    [s1] = cluster.start("s1", enable_script_checks=True)
    s1.register("db", 5432, Check=SCRIPT | check)
    s1.register("web", 80)
    s1.put("agent/check/pass/service:web")
    cluster.wait_until(lambda: "fine" in s1.get("agent/checks")["service:db"]["Output"])
    s1.stop()
    s1.settings |= {"enable_script_checks": False, "enable_local_script_checks": True}
    return s1


def is_reported(node):
    return "enable_script_checks" in str(node.doctor(services=False))


@pytest.mark.parametrize(
    ("kind", "fields"), [("script", {}), ("docker", {"DockerContainerID": "a"})]
)
def test_check_is_critical_until_scripts_are_allowed_again(cluster, commands, kind, fields):
    limits = {"FailuresBeforeCritical": 3, "DeregisterCriticalServiceAfter": "1m"}
    s1 = stop_and_disallow(cluster, Status="passing", **limits, **fields)
    commands.clear()
    s1.start()
    assert s1.http("PUT", "agent/check/pass/service:db").status != 200
    for _ in cluster.during(70, every_s=35):
        [check] = s1.get("health/checks/db")
        assert (check["Status"], check["Type"]) == ("critical", kind)
        assert "Move the script into a configuration file" in check["Output"]
        assert (s1.dns("db.service").values, s1.dns("web.service").values) == ([], [80])
        assert is_reported(s1)
        s1.reload()
    assert commands == []

    s1.settings["enable_script_checks"] = True
    s1.restart()
    cluster.wait_until(lambda: s1.dns("db.service").values == [5432], within_s=2)


@pytest.mark.parametrize("check_id", ["service:db", "another-id"])
def test_following_the_advice_restores_the_instance_permanently(cluster, check_id):
    s1 = stop_and_disallow(cluster)
    s1.start()
    s1.settings["checks"] = [{"ID": check_id, "Name": "db", "ServiceID": "db", **SCRIPT}]
    s1.reload()
    if check_id != "service:db":
        s1.put("agent/check/deregister/service:db")
    cluster.wait_until(lambda: s1.dns("db.service").values == [5432], within_s=2)
    cluster.advance(1)
    assert not is_reported(s1)
    s1.restart()
    assert s1.dns("db.service").values == [5432]


def test_check_that_moves_into_a_file_during_the_restart_keeps_its_status(cluster):
    s1 = stop_and_disallow(cluster)
    moved = {"ID": "service:db", "Name": "db", "ServiceID": "db", "SuccessBeforePassing": 5}
    s1.settings["checks"] = [SCRIPT | moved]
    s1.start()
    assert s1.dns("db.service").values == [5432]
    assert not any("not run" in line for line in cluster.log.lines)


@pytest.mark.parametrize("discards_output", [False, True])
def test_alias_deregisters_its_service_only_for_a_real_failure(cluster, discards_output):
    s1 = stop_and_disallow(cluster)
    s1.settings["discard_check_output"] = discards_output
    s1.start()
    for target in "db", "web":
        alias = {"AliasService": target, "DeregisterCriticalServiceAfter": "1m"}
        s1.register(f"{target}-proxy", 8080, Check=alias)
    s1.put("agent/check/fail/service:web")
    cluster.advance(70)
    assert sorted(s1.get("agent/services")) == ["db", "db-proxy", "web"]

    s1.put("agent/service/deregister/db")
    cluster.advance(70)
    assert sorted(s1.get("agent/services")) == ["web"]


def test_alias_on_another_node_gets_its_full_timeout_once_the_script_is_gone(cluster):
    s1 = stop_and_disallow(cluster)
    s1.start()
    [c1] = cluster.start("c1")
    alias = {"AliasNode": "s1", "AliasService": "db", "DeregisterCriticalServiceAfter": "1m"}
    c1.register("db-proxy", 8080, Check=alias)
    cluster.advance(45)

    s1.put("agent/service/deregister/db")
    cluster.advance(50)
    assert "db-proxy" in c1.get("agent/services")
    cluster.wait_until(lambda: not c1.get("agent/services"), within_s=15)


@pytest.mark.parametrize("is_remote", [False, True])
def test_alias_deregisters_its_service_if_another_check_of_the_target_fails(cluster, is_remote):
    s1 = stop_and_disallow(cluster)
    s1.start()
    [agent] = cluster.start("c1") if is_remote else [s1]
    s1.put("agent/check/register", {"Name": "ttl", "ServiceID": "db", "TTL": "1h"})
    alias = {"AliasService": "db", "DeregisterCriticalServiceAfter": "1m"}
    agent.register("db-proxy", 8080, Check=alias | {"AliasNode": "s1" if is_remote else ""})

    cluster.advance(45)
    s1.put("agent/check/pass/ttl")
    cluster.advance(70)
    s1.put("agent/check/fail/ttl")
    cluster.advance(50)
    assert '"ttl" failing' in agent.get("agent/checks")["service:db-proxy"]["Output"]
    cluster.wait_until(lambda: "db-proxy" not in agent.get("agent/services"), within_s=15)


def test_tag_check_turns_off_only_its_tag(cluster):
    s1 = stop_and_disallow(cluster, Tag="primary")
    s1.start()
    assert (s1.dns("primary.db.service").values, s1.dns("db.service").values) == ([], [5432])
