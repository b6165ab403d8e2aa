"""Failover with three datacenters."""

import pytest

from tests.simulation.failover.schedules import random_schedule, run_schedule

pytestmark = pytest.mark.slow

SCHEDULES = {
    "nearest datacenter loses its link": "fail link dc2; wait 15; repair dc2; wait 15",
    "nearest datacenter loses its servers for long": "fail servers dc2; wait 100",
    "second choice has a short outage": (
        "fail link dc2; wait 25; fail link dc3; wait 5; repair dc3; wait 15"
    ),
    "second choice is lost soon after the first": "fail all dc2; wait 15; fail all dc3; wait 30",
    "both are lost within seconds": "fail link dc2; wait 3; fail servers dc3; wait 30",
    "local server is lost after a failover": "fail link dc2; wait 25; fail servers dc1; wait 20",
    "distant datacenter returns after the local server has restarted": (
        "fail link dc3; fail servers dc1; repair dc1; repair dc3; wait 12"
    ),
    "local server restarts while a link is down": (
        "fail link dc2; wait 8; fail servers dc1; repair dc1; wait 15"
    ),
    "local server restarts while both links are down": (
        "fail link dc2; wait 25; fail link dc3; wait 15; fail servers dc1; repair dc1; wait 5"
    ),
}
START = "datacenters 1 0.04 0.2"


@pytest.mark.parametrize("name", SCHEDULES)
def test_names_follow_the_reachable_datacenters(cluster, name):
    assert run_schedule(cluster, f"{START}; {SCHEDULES[name]}") == {}


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2])
def test_random_schedule_violates_no_invariant(cluster, seed):
    assert run_schedule(cluster, random_schedule(seed)) == {}


def test_policy_that_ignores_the_age_of_results_violates_an_invariant(cluster, monkeypatch):
    monkeypatch.setattr("svcmesh.routing.evaluation.LOST_TOGETHER_S", 3600)
    violations = run_schedule(cluster, f"{START}; {SCHEDULES['second choice has a short outage']}")
    assert violations.keys() == {"list.service", "split.service", "web.service"}


def test_list_of_datacenters_still_has_the_one_without_servers_last(cluster):
    assert run_schedule(cluster, START) == {}
    c1 = cluster["c1"]
    assert c1.get("catalog/datacenters") == ["dc1", "dc2", "dc3"]
    cluster["t1"].power_off()
    cluster.wait_until(lambda: c1.get("catalog/datacenters")[-1] == "dc2", within_s=150)
    assert c1.get("agent/why/query/web")["Remote"]["Candidates"] == ["dc2", "dc3"]


def test_retiring_a_dead_datacenter_never_empties_a_name(cluster):
    assert run_schedule(cluster, f"{START}; fail all dc2; wait 100") == {}
    c1 = cluster["c1"]
    cluster["s1"].put("agent/force-leave/t1.dc2?wan")
    for _ in cluster.during(15, every_s=0.5):
        assert c1.dns("web.service") == c1.dns("web.query") == ("NOERROR", [3])
    assert c1.dns("near.service") == c1.dns("near.query") == ("NXDOMAIN", [])


def test_restarted_server_does_not_rule_out_a_datacenter_that_it_cannot_measure(cluster):
    assert run_schedule(cluster, f"{START}; fail link dc2; fail servers dc1; repair dc1") == {}
    s1 = cluster["s1"]
    assert s1.dns("near.service") == s1.dns("near.query") == ("SERVFAIL", [])
    assert s1.dns("web.service") == ("NOERROR", [3])
