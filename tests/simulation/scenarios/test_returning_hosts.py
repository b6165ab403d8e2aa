"""What DNS returns for the instances of a host that comes back, there and on other agents."""

import pytest

from svcmesh.catalog.catalog import Catalog
from tests.simulation.clients import NXDOMAIN
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.node import FAILED, Node

STAY = {"leave_on_terminate": False}


@pytest.fixture
def deaf(monkeypatch):
    """The hosts that receive no catalog messages."""
    hosts, receive = set(), Catalog.receive

    def unless_deaf(*arguments):
        if scheduler.process.host not in hosts:
            receive(*arguments)

    monkeypatch.setattr(Catalog, "receive", unless_deaf)
    return hosts


def ports(agent, name="web"):
    return sorted(agent.dns(f"{name}.service").values)


@pytest.mark.parametrize("restarts", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_rebooted_host_is_excluded_until_its_new_records_arrive(cluster, deaf, restarts):
    s1, c1 = cluster.start("s1 c1", **STAY)
    c1.register("web", 80)
    c1.register("db", 81, Check=None)
    cluster.wait_until(lambda: ports(s1, "db"))
    c1.power_off()
    cluster.wait_until(lambda: s1.members(FAILED))

    deaf.add(s1)
    c1.start()
    for _ in range(restarts):
        cluster.advance(1)
        c1.kill()
        c1.start()
    cluster.wait_until(lambda: "c1" in s1.members())
    assert s1.dns("web.service") == s1.dns("db.service") == NXDOMAIN

    deaf.clear()
    cluster.wait_until(lambda: ports(s1, "db") == [81], within_s=5)
    assert s1.dns("web.service") == NXDOMAIN


@pytest.mark.slow
@pytest.mark.parametrize("has_rebooted", [False, True])
@pytest.mark.parametrize("fault", ["kill", "partition"])
def test_host_that_stayed_up_returns_before_any_records(cluster, deaf, fault, has_rebooted):
    s1, c1 = cluster.start("s1 c1", **STAY)
    if has_rebooted:
        c1.power_off()
        c1.start()
    c1.register("web", 80, Check=None)
    cluster.wait_until(lambda: ports(s1))
    c1.kill() if fault == "kill" else cluster.isolate(c1)
    cluster.wait_until(lambda: s1.members(FAILED))

    deaf.add(s1)
    c1.start() if fault == "kill" else cluster.heal()

    cluster.wait_until(lambda: "c1" in s1.members())
    assert ports(s1) == [80]


def test_records_reach_all_agents_at_once_after_a_quick_restart(cluster):
    *others, c3 = cluster.start("s1 s2 s3 c1 c2 c3", **STAY)
    for port, stop in enumerate([Node.stop, Node.kill, Node.power_off], start=80):
        cluster.advance(3)
        stop(c3)
        c3.settings["services"] = [{"name": "web", "port": port}]
        c3.start()
        cluster.advance(0.5)
        assert [ports(agent) for agent in others] == [[port]] * len(others)


def target(name, weight=1):
    return {"Name": name, "Weight": weight}


POLICIES = {
    "none": (None, [1, 2, 3]),
    "tag": ({"Targets": [target("blue.web")]}, [1, 2]),
    "weight-0": ({"Targets": [target("blue.web"), target("green.web", 0)]}, [1, 2]),
    "ends-failover": ({"Targets": [target("green.web")], "Failover": ["blue.web"]}, [3]),
    "unused-failover": ({"Targets": [target("old.web")], "Failover": ["green.web"]}, [1]),
    "prefers-node": ({"Targets": [target("web")], "Prefer": "node"}, [2, 3]),
}


@pytest.mark.slow
@pytest.mark.parametrize(("policy", "expected"), POLICIES.values(), ids=POLICIES)
def test_server_answers_for_a_syncing_agent_with_its_instances(cluster, deaf, policy, expected):
    s1, c1 = cluster.start("s1 c1", **STAY)
    s1.register("web", 1, Tags=["blue", "old"], Check=None)
    c1.register("web", 4, ID="fails-after-restart", Tags=["blue", "green"])
    if policy:
        s1.put("routing/web", policy)
    cluster.wait_until(lambda: len(s1.get("health/service/web?passing")) == 2)
    c1.kill()
    deaf.update((s1, c1))
    c1.start()
    for port, tag in (2, "blue"), (3, "green"):
        c1.register("web", port, ID=tag, Tags=[tag], Check=None)

    assert ports(c1) == expected
    assert c1.http("GET", "catalog/services").status == 500


@pytest.mark.slow
def test_syncing_agent_returns_only_its_instances_that_pass_now(cluster, deaf):
    s1, c1 = cluster.start("s1 c1", **STAY)
    s1.register("web", 1, Check=None)
    c1.kill()
    deaf.update((s1, c1))
    c1.start()
    c1.register("web", 2)

    for name in "web.service", "web.service.dc1":
        c1.put("agent/check/pass/service:web")
        assert sorted(c1.dns(name).values) == [1, 2]
        c1.put("agent/check/fail/service:web")
        assert c1.dns(name).values == [1]
