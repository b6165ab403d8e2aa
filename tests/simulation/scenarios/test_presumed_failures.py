"""docs/reference/dns-responses.md: a small side counts the hosts beyond a long cut as failed."""

import pytest

from svcmesh.diagnostics.failure_cause import PRESUMED_FAILURE
from tests.simulation.clients import NXDOMAIN, SERVFAIL
from tests.simulation.cluster import GOSSIP

pytestmark = pytest.mark.slow

DB = ("NOERROR", [80])


def start(cluster, servers="s1 s2 s3", **settings):
    """Start a cluster in which gossip is as slow as among hundreds of hosts. c5 runs `db`."""
    clients = " ".join(f"c{number}" for number in range(1, 14))
    cluster.start(f"{servers} {clients}", gossip_lan={"suspicion_mult": 60}, **settings)
    cluster["c5"].register("db", 80)
    cluster.advance(12)


def cut_off(cluster, names):
    side = [cluster[name] for name in names.split()]
    cluster.isolate(*side, among=[one for one in cluster.agents() if one not in side])
    return side


def passing(agent, name):
    response = agent.http("GET", f"health/service/{name}?passing")
    return [one["Service"]["Port"] for one in response.json] if response.status == 200 else None


@pytest.mark.parametrize("names", ["c1", "s3", "s3 c1"])
def test_silent_hosts_count_as_failed_only_in_a_long_outage(cluster, names):
    start(cluster)
    side = cut_off(cluster, names)
    for _ in cluster.during(20):
        assert all(one.dns("db.service") == DB and passing(one, "db") == [80] for one in side)
    cluster.advance(12)
    for agent in side:
        expected = (SERVFAIL, None) if len(side) == 1 else (NXDOMAIN, [])
        assert (agent.dns("db.service"), passing(agent, "db")) == expected
        assert "c5" in agent.members()
    assert passing(cluster["c8"], "db") == [80]
    cluster.heal()
    cluster.advance(2)
    assert all(one.dns("db.service") == DB for one in side)


def test_diagnostics_name_the_cut_and_advise_against_force_leave(cluster):
    start(cluster)
    c1, _ = cut_off(cluster, "c1 c2")
    cluster.advance(32)
    assert PRESUMED_FAILURE.text in str(c1.get("agent/why/service/db"))
    assert PRESUMED_FAILURE.advice in str(c1.get("agent/doctor"))


def test_turning_omitting_off_ends_the_presumption(cluster):
    start(cluster)
    [c1] = cut_off(cluster, "c1")
    cluster.wait_until(lambda: c1.dns("db.service") == SERVFAIL, within_s=32)
    c1.settings["dns_config"] = {"omit_suspected_nodes": False}
    c1.reload()
    cluster.advance(6)
    assert c1.dns("db.service") == DB


@pytest.mark.parametrize("fault", ["blocked gossip port", "server without a client"])
def test_firewall_rule_is_not_taken_for_a_partition(cluster, fault):
    start(cluster, "s1")
    agent = cluster["c1" if fault == "blocked gossip port" else "s1"]
    cluster.isolate(agent, **({} if agent.is_server else {"traffic": GOSSIP}))
    for _ in cluster.during(45, every_s=3):
        assert passing(agent, "db") == [80]


@pytest.mark.parametrize("discards_output", [False, True])
def test_nothing_irreversible_happens_before_gossips_verdict(cluster, discards_output):
    start(cluster, "s1", discard_check_output=discards_output)
    s1, c1, c5 = cluster["s1"], cluster["c1"], cluster["c5"]
    alias = {"AliasNode": "c5", "DeregisterCriticalServiceAfter": "1m"}
    c1.register("proxy", 81, Check=alias)
    cluster.wait_until(lambda: passing(s1, "proxy") == [81])
    c5.put("session/create", {})
    c1.put("session/create", {"ServiceChecks": [{"ID": "service:proxy"}]})

    cut_off(cluster, "s1 c1")
    cluster.wait_until(lambda: passing(s1, "db") == passing(c1, "proxy") == [], within_s=35)
    for agent in s1, c1:
        response = agent.http("PUT", "catalog/deregister", {"Node": "c5"})
        assert response.status != 200
        assert "force-leave" not in response.text
    presumed_at = cluster.now
    while "c5" in s1.members() and "c5" in c1.members():
        assert len(s1.get("session/list")) == 2
        assert cluster.now < presumed_at + 600
        cluster.advance(2)
    assert cluster.now > presumed_at + 20

    cluster.wait_until(lambda: "c5" not in c1.members() and not s1.get("session/list"), within_s=15)
    cluster.advance(40)
    assert "proxy" in c1.get("agent/services")
    cluster.wait_until(lambda: "proxy" not in c1.get("agent/services"), within_s=25)
