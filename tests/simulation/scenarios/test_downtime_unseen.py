"""The history invents no downtime for what happened while its agent was down, or restarting."""

import pytest

from tests.simulation.scenarios.history import downtime


def health_lines(node):
    return node.get("agent/history?about=health")["Changes"]


def chart(node, service="web"):
    return node.get(f"agent/downtime?service={service}")


def test_recovery_that_the_agent_missed_is_listed_and_makes_the_length_an_upper_limit(cluster):
    _, c1, c2 = cluster.start("s1 c1 c2")
    c1.register("web", 80)
    c1.put("agent/check/fail/service:web?note=refused")
    cluster.advance(12)
    assert not chart(c2)["UpperLimit"]
    c2.stop()
    c1.put("agent/check/pass/service:web")
    cluster.advance(20)
    c2.start()
    cluster.advance(2)
    lines = [(one["To"], one["WhileAway"], one["UpperLimit"]) for one in health_lines(c2)]
    assert lines == [("passing", True, False), ("critical", False, True)]
    for node, is_limit in (c2, True), (c1, False):
        (out,) = node.get("agent/history")["Difference"]["Out"]
        assert out["UpperLimit"] is chart(node)["UpperLimit"] is is_limit


@pytest.mark.parametrize(
    ("is_new", "was_failing", "is_downtime"),
    [
        (True, False, False),
        (False, False, True),
        pytest.param(True, True, True, marks=pytest.mark.slow),
    ],
)
def test_failure_that_a_sync_finds_is_a_start_if_its_instance_is_new(
    cluster, is_new, was_failing, is_downtime
):
    _, c1, c2 = cluster.start("s1 c1 c2")
    c1.register("web", 80, Check={"TTL": "1h", "Status": "passing"})
    if was_failing:
        c1.put("agent/check/fail/service:web?note=refused")
    cluster.advance(2)
    c2.stop()
    instance = "new" if is_new else "web"
    if is_new:
        c1.put("agent/service/deregister/web")
        c1.register("web", 80, ID=instance, Check={"TTL": "1h"})
    c1.put(f"agent/check/fail/service:{instance}?note=refused")
    cluster.advance(5)
    c2.start()
    cluster.advance(15)
    c1.put(f"agent/check/pass/service:{instance}")
    cluster.advance(1)
    assert (chart(c2)["Seconds"] > 10) is bool(downtime(c2)) is is_downtime


@pytest.mark.slow
def test_instance_shares_only_the_failures_of_its_host_while_it_is_there(cluster):
    _, c1, c2 = cluster.start("s1 c1 c2")

    def crash():
        c1.kill()
        cluster.advance(30)
        c1.start()
        cluster.advance(5)

    for name in "stays", "leaves":
        c1.register(name, 80, Check=None)
    crash()
    first_s = chart(c2, "stays")["Seconds"]
    c2.stop()
    c1.put("agent/service/deregister/leaves")
    c1.register("arrives", 80, Check=None)
    cluster.advance(5)
    c2.start()
    cluster.advance(15)
    assert (first_s > 20, chart(c2, "arrives")["Seconds"]) == (True, 0)
    crash()
    seconds = {name: chart(c2, name)["Seconds"] for name in ("stays", "leaves", "arrives")}
    assert seconds["leaves"] == first_s
    assert seconds["stays"] == pytest.approx(first_s + seconds["arrives"], abs=0.2)


@pytest.mark.slow
def test_instance_that_is_removed_unseen_keeps_the_failures_of_its_host(cluster):
    _, c1, c2 = cluster.start("s1 c1 c2")

    def crash():
        """Return how long the host has been down in all."""
        c1.kill()
        cluster.advance(25)
        c1.start()
        cluster.advance(15)
        return chart(c2, "stays")["Seconds"]

    for name in "stays", "logged":
        c1.register(name, 80, Check=None)
    before_s = crash()
    c2.stop()
    c1.register("unlogged", 80, Check=None)
    c2.start()
    cluster.advance(5)
    during_s = crash()
    c2.kill()
    for name in "logged", "unlogged":
        c1.put(f"agent/service/deregister/{name}")
    c2.start()
    cluster.advance(5)
    assert 0 < before_s < during_s < crash()
    assert chart(c2, "logged")["Seconds"] == during_s
    assert chart(c2, "unlogged")["Seconds"] == pytest.approx(during_s - before_s, abs=0.2)


def test_removal_of_a_failing_check_is_the_latest_change_only_if_its_instance_stays(cluster):
    (s1,) = cluster.start("s1")
    for name, end in ("web", "check/deregister/service:web"), ("db", "service/deregister/db"):
        s1.register(name, 80)
        s1.put(f"agent/check/fail/service:{name}?note=refused")
        cluster.advance(5)
        s1.put(f"agent/{end}")
    found = [
        [(one["What"], one["To"]) for one in s1.get(f"agent/changes?service={name}&grouped")[:2]]
        for name in ("web", "db")
    ]
    failure = "health", "critical"
    assert found == [[("health", ""), failure], [("deregistered", ""), failure]]


def test_renamed_instance_shows_no_value_of_its_former_service(cluster):
    (s1,) = cluster.start("s1")
    s1.register("billing", 4711, ID="one", Meta={"version": "9.9.9"})
    s1.register("search", 4711, ID="one")
    (entry,) = s1.get("agent/changes?service=search")
    assert [word for word in ("billing", "9.9.9") if word in str(entry)] == []


def test_failed_rejoin_is_reported_only_until_the_server_is_back(cluster):
    s1, c1, _ = cluster.start("s1 c1 c2")

    def is_reported():
        return "retry_join" in str(c1.get("agent/doctor")["Problems"])

    s1.stop()
    cluster.wait_until(is_reported, within_s=120)
    cluster.advance(70)
    s1.start()
    cluster.wait_until(lambda: "s1" in c1.members())
    assert not is_reported()
