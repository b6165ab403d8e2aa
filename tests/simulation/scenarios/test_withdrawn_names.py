"""A name without an answer is an outage only if one of its last instances failed."""

import pytest

from tests.simulation.scenarios.outages import keep_asking, reasons, withdrawn
from tests.simulation.scenarios.withdrawn_names import BLUE, act, assert_state

slow = pytest.mark.slow


@pytest.mark.parametrize(
    ("steps", "is_outage"),
    [
        ("deregister a", False),
        ("fail a, deregister a", True),
        ("maint a, fail a", False),
        ("crash a", True),
        ("kill, force-leave", True),
        *(
            pytest.param(*case, marks=slow)
            for case in [
                ("leave", False),
                ("maint a, crash a", False),
                ("crash a, wait, wait", True),
                ("crash a, register a, deregister a", False),
                ("fail a, leave", True),
                ("fail a, maint a", False),
                ("maint a, fail a, deregister a", False),
                ("maint a, unmaint a, fail a, deregister a", True),
                ("maint a, fail a, unmaint a, wait, wait, deregister a", True),
                ("fail a, remove-check a, deregister a", False),
                ("maint-host, fail a, kill", False),
                ("maint a, kill", False),
                ("maint-host, kill, force-leave", False),
                ("register b, fail a, deregister a, deregister b", True),
                ("register b, fail a, deregister a, wait, deregister b", False),
                ("register b, fail a, deregister a, wait, maint b", False),
                ("register b, maint b, fail a, deregister a", True),
                ("register b, maint b, fail a, deregister a, wait, deregister b", True),
                ("fail a, deregister a, register b, deregister b", False),
                ("crash a, register b, wait, maint-host, restart", False),
                ("register b, crash a, wait, maint-host, restart, wait, restart", False),
                ("crash a, register b, wait, maint-host, deregister b, register b", False),
            ]
        ),
    ],
)
def test_state_of_a_name_follows_its_last_instances(cluster, steps, is_outage):
    s1, c1 = cluster.start("s1 c1")
    act(cluster, s1, c1, f"register a, {steps}")
    keep_asking(cluster, s1, 15)
    assert_state(s1, is_outage)
    details = s1.get("agent/doctor")["Details"]
    assert [one["Clients"] for one in details if one["Name"] == "web"] == [["s1"]]
    others = [
        one["Text"] for one in details if one["Subject"] == "node" and one["Severity"] == "degraded"
    ]
    assert is_outage or others == ["has no running agent"] * (steps == "maint a, kill")


@pytest.mark.parametrize("name", ["blue.web.service", "web.service", "blue.query"])
@pytest.mark.parametrize(
    ("steps", "is_outage"),
    [
        ("fail a", True),
        ("untag a", False),
        pytest.param("deregister a", False, marks=slow),
        pytest.param("maint a, fail a", False, marks=slow),
        pytest.param("fail a, deregister a", True, marks=slow),
    ],
)
def test_state_of_a_tag_policy_or_query_follows_its_own_instances(cluster, name, steps, is_outage):
    (s1,) = cluster.start("s1")
    s1.register("web", 81, ID="green", Tags=["green"])
    s1.put("routing/web", BLUE)
    s1.http("POST", "query", {"Name": "blue", "Service": {"Service": "web", "Tags": ["blue"]}})
    act(cluster, s1, s1, "register a")
    keep_asking(cluster, s1, 3, name)
    act(cluster, s1, s1, steps)
    keep_asking(cluster, s1, 15, name)
    assert_state(s1, is_outage)
    label = {"blue.query": "prepared query"}.get(name, name.removesuffix(".service"))
    metric = "outage" if is_outage else "withdrawn"
    series = f'consul_service_{metric}{{service="web",name="{label}"}} 1'
    assert series in s1.http("GET", "agent/metrics/services").text
    assert [row["Failed"] > 0 for row in s1.get("lookups")["Lookups"]] == [True]


def test_crash_is_known_to_an_agent_that_missed_the_broadcast(cluster):
    s1, c1 = cluster.start("s1 c1")
    act(cluster, s1, c1, "register a")
    cluster.isolate(c1)
    act(cluster, s1, c1, "crash a")
    cluster.heal()
    keep_asking(cluster, s1, 15)
    assert_state(s1, True)
    assert reasons(s1, "web") == reasons(c1, "web") == ["after a crash: status 1"]
    assert s1.get("health/state/critical") == []
    act(cluster, s1, c1, "register a")
    assert s1.dns("web.service") == ("NOERROR", [80])


def test_failed_external_instance_that_is_deregistered_is_an_outage(cluster):
    (s1,) = cluster.start("s1")
    instance = {"Node": "db", "Address": "10.9.0.1", "Service": {"Service": "web", "ID": "a"}}
    for status in "critical", "passing":
        check = {"CheckID": "c", "Name": "c", "ServiceID": "a", "Status": status}
        s1.put("catalog/register", instance | {"Check": check})
        s1.put("catalog/deregister", {"Node": "db"})
        keep_asking(cluster, s1, 15)
        assert_state(s1, status == "critical")


def test_query_that_never_matched_is_not_explained_by_an_earlier_deregistration(cluster):
    (s1,) = cluster.start("s1")
    s1.register("web", 81, ID="other")
    act(cluster, s1, s1, "register a, deregister a")
    s1.http(
        "POST", "query", {"Name": "v2", "Service": {"Service": "web", "ServiceMeta": {"v": "2"}}}
    )
    keep_asking(cluster, s1, 15, "v2.query")
    assert_state(s1, True)
    s1.register("web", 80, ID="a", Meta={"v": "2"})
    act(cluster, s1, s1, "deregister a")
    assert_state(s1, False)


@slow
@pytest.mark.parametrize("is_outage", [False, True])
def test_name_in_a_removed_datacenter_is_an_outage_only_if_that_had_failed(cluster, is_outage):
    s1, t1 = cluster.start("s1 t1")
    t1.register("web", 80)
    keep_asking(cluster, s1, 6, "web.service.dc2")
    if is_outage:
        t1.kill()
        for _ in range(4):
            keep_asking(cluster, s1, 15, "web.service.dc2")
            s1.get("agent/metrics")
        s1.put("agent/force-leave/t1.dc2?wan=1&prune=1")
    else:
        t1.leave()
    keep_asking(cluster, s1, 30, "web.service.dc2")
    assert s1.get("catalog/datacenters") == ["dc1"]
    text = s1.http("GET", "agent/metrics/services").text
    assert f'consul_service_outage{{service="web",name="web.service.dc2"}} {is_outage:d}' in text


@slow
@pytest.mark.parametrize("other_server", [None, "up", "failed", "reaped"])
def test_leaving_remote_server_causes_an_outage_only_if_another_has_failed(cluster, other_server):
    names = "s1 t1 t2" if other_server else "s1 t1"
    s1, t1, *others = cluster.start(names, reconnect_timeout_wan="1m")
    t1.register("web", 80)
    keep_asking(cluster, s1, 3, "web.service.dc2")
    t1.put("agent/service/maintenance/web?enable=true")
    is_outage = other_server in ("failed", "reaped")
    if is_outage:
        others[0].power_off()
        cluster.advance(200 if other_server == "reaped" else 45)
    keep_asking(cluster, s1, 12, "web.service.dc2")
    cluster.advance(3)  # The cached result expires.

    t1.begin("PUT", "agent/leave")
    cluster.advance(0.1)
    states = set()
    for _ in range(12):
        text = s1.http("GET", "agent/metrics/services").text
        states.add('consul_service_outage{service="web",name="web.service.dc2"} 1' in text)
        assert 'name="web.service.dc2"' in text
        cluster.advance(0.25)
    assert max(states) == is_outage
    if is_outage:
        assert s1.dns("web.service.dc2")[0] == "SERVFAIL"


@slow
def test_failure_of_a_remote_failover_is_an_outage_despite_local_maintenance(cluster):
    s1, t1 = cluster.start("s1 t1")
    t1.register("web", 80)
    s1.put("routing/web", BLUE | {"Failover": ["web.service.dc2"]})
    act(cluster, s1, s1, "register a, maint a")
    t1.put("agent/service/maintenance/web?enable=true")
    keep_asking(cluster, s1, 15)
    assert_state(s1, False)
    t1.put("agent/check/fail/service:web")
    t1.put("agent/service/maintenance/web?enable=false")
    keep_asking(cluster, s1, 15)
    assert_state(s1, True)


def test_failover_from_withdrawn_targets_is_planned_work(cluster):
    (s1,) = cluster.start("s1")
    s1.register("spare", 81)
    s1.put("routing/web", BLUE | {"Failover": ["spare"]})
    act(cluster, s1, s1, "register a, maint a, fail a")
    assert {one["Severity"] for one in s1.get("agent/doctor")["Details"]} == {"maintenance"}
    assert s1.get("routing/web?status")["Withdrawn"]
    act(cluster, s1, s1, "unmaint a")
    assert not s1.get("routing?status")[0]["Withdrawn"]
    assert {one["Severity"] for one in s1.get("agent/doctor")["Details"]} == {"outage", "warning"}


@slow
@pytest.mark.parametrize("is_outage", [False, True])
def test_server_that_was_down_learns_the_cause_from_the_agents_of_the_clients(cluster, is_outage):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    failure, withdrawal = "fail a, deregister a", "deregister a"
    act(cluster, s1, c1, f"register a, {withdrawal if is_outage else failure}, register a, wait")
    s1.stop()
    act(cluster, s1, c1, failure if is_outage else withdrawal)
    s1.start()
    keep_asking(cluster, c2, 45)
    assert_state(s1, is_outage)


@slow
def test_old_failure_does_not_taint_maintenance_that_a_server_missed(cluster):
    s1, c1 = cluster.start("s1 c1")
    act(cluster, s1, c1, "register a, crash a, register b, wait")
    s1.stop()
    act(cluster, s1, c1, "maint b")
    s1.start()
    keep_asking(cluster, c1, 45)
    assert_state(s1, False)


@slow
@pytest.mark.parametrize(
    "steps",
    [
        "deregister b, register b, deregister b",
        "deregister b, register b, leave",
        "restart",
        "restart, wait, restart",
        "leave, wait, start",
    ],
)
def test_work_on_a_host_in_maintenance_does_not_end_an_outage(cluster, steps):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    act(cluster, s1, c1, "register a")
    act(cluster, s1, c2, "register b, maint-host, wait")
    act(cluster, s1, c1, "crash a, wait")
    act(cluster, s1, c2, steps)
    keep_asking(cluster, s1, 15)
    assert_state(s1, True)


@slow
def test_stopped_server_in_maintenance_is_still_a_problem(cluster):
    s1, _, s3 = cluster.start("s1 s2 s3")
    s3.put("agent/maintenance?enable=true")
    cluster.advance(1)
    s3.kill()
    cluster.advance(40)
    (problem,) = s1.get("agent/doctor")["Details"]
    assert (problem["Severity"], problem["Text"]) == ("degraded", "has no running agent")
    assert withdrawn(s1) == []
