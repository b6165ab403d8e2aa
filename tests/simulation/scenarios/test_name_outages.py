"""The outage of a name that selects some of a service's instances has a cause and a start."""

from datetime import datetime

import pytest

pytestmark = pytest.mark.slow

NAMES = {"primary.db": "primary.db.service", "main.query": "main.query", "shop": "shop.service"}


def start(cluster):
    """Start the primary on c1, and a replica on c2 that was the primary until just now."""
    s1, c1, c2, _ = cluster.start("s1 c1 c2 c3")
    for node in c1, c2:
        role = {"CheckID": "role", "TTL": "9000h", "Tag": "primary"}
        node.register("db", 5432, Checks=[role])
    s1.post("query", {"Name": "main", "Service": {"Service": "db", "Tags": ["primary"]}})
    s1.put("routing/shop", {"Targets": [{"Name": "primary.db", "Weight": 1}]})
    for node, update in (c2, "pass"), (c1, "pass"), (c2, "fail"):
        node.put(f"agent/check/{update}/role")
        cluster.advance(1)
    return s1, c1, c2


def ask(cluster, node, name):
    """Look up a name for a while. Return the headline, and the outages."""
    for _ in range(4):
        node.dns(name)
        cluster.advance(4)
    report = node.get("agent/doctor")
    return report["Summary"], [one for one in report["Details"] if one["Severity"] == "outage"]


def time_of(problem):
    return datetime.fromisoformat(problem["Since"])


def crash_database(node):
    node.put("agent/check/fail/role")
    node.put("agent/check/fail/service:db:1")


FAULTS = {
    "c1 failed": lambda node: node.kill(),
    "c1 failed a health check": crash_database,
    "c1 lost the tag primary": lambda node: node.put("agent/check/fail/role"),
    "db on c1 was deregistered": lambda node: (
        node.put("agent/check/fail/service:db:1"),
        node.put("agent/service/deregister/db"),
    ),
}


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        *(("primary.db", reason) for reason in FAULTS),
        ("main.query", "c1 failed"),
        ("shop", "c1 failed"),
    ],
)
def test_outage_names_the_primary_and_not_a_failed_replica(cluster, name, reason):
    s1, c1, c2 = start(cluster)
    s1.register("db", 5432)
    assert ask(cluster, s1, NAMES[name]) == ("", [])

    FAULTS[reason](c1)
    headline, (before,) = ask(cluster, s1, NAMES[name])
    assert headline == f"{name} is down: {reason}"
    assert before["Since"] == before["Causes"][0]["Since"] is not None

    c2.kill()
    headline, (outage,) = ask(cluster, s1, NAMES[name])
    assert headline == f"{name} is down: {reason}"
    assert {cause["Node"] for cause in outage["Causes"]} - {""} == {"c1"}
    assert outage["Under"] == ({"Subject": "node", "Name": "c1"} if reason == "c1 failed" else None)
    assert time_of(outage) == time_of(before)


def test_tag_that_was_lost_in_maintenance_is_an_outage_only_after_it(cluster):
    s1, c1, _ = start(cluster)
    ask(cluster, s1, "primary.db.service")
    c1.put("agent/service/maintenance/db?enable=true")
    c1.put("agent/check/fail/role")
    assert ask(cluster, s1, "primary.db.service")[1] == []

    c1.put("agent/service/maintenance/db?enable=false")
    headline, _ = ask(cluster, s1, "primary.db.service")
    assert headline == "primary.db is down: c1 lost the tag primary"


def test_removing_a_tag_check_is_no_outage(cluster):
    s1, c1, _ = start(cluster)
    ask(cluster, s1, "primary.db.service")
    c1.put("agent/check/deregister/role")
    headline, outages = ask(cluster, s1, "primary.db.service")
    assert "no instance in service for the name primary.db" in headline
    assert outages == []


def test_outage_in_another_datacenter_starts_with_the_first_failed_lookup(cluster):
    s1, t1 = cluster.start("s1 t1")
    t1.register("db", 5432)
    ask(cluster, s1, "db.service.dc2")
    t1.put("agent/check/fail/service:db")
    ask(cluster, s1, "db.service.dc2")
    headline, (outage,) = ask(cluster, s1, "db.service.dc2")
    assert headline == "db.service.dc2 is down: dc2 has no healthy instance"
    failure = t1.get("agent/doctor")["Details"][0]
    assert abs((time_of(outage) - time_of(failure)).total_seconds()) < 10


def test_headline_says_that_a_failover_answers_for_a_service_that_is_down(cluster):
    (s1,) = cluster.start("s1")
    for name in "web", "spare", "db":
        s1.register(name, 80)
    s1.put("routing/web", {"Targets": [{"Name": "web", "Weight": 1}], "Failover": ["spare"]})
    for name, note in ("db", "full"), ("web", "crashed"):
        s1.put(f"agent/check/fail/service:{name}?note={note}")
    headline, _ = ask(cluster, s1, "web.service")
    assert headline == "web is down: crashed; db is down too; a failover answers for web"


def test_headline_claims_no_failover_while_a_name_with_a_tag_fails(cluster):
    (s1,) = cluster.start("s1")
    s1.register("web", 80, Tags=["blue"])
    s1.register("spare", 81)
    s1.put("routing/web", {"Targets": [{"Name": "web", "Weight": 1}], "Failover": ["spare"]})
    s1.put("agent/check/fail/service:web?note=crashed")
    assert "a failover answers" in ask(cluster, s1, "web.service")[0]
    assert ask(cluster, s1, "blue.web.service")[0] == "web is down: crashed"


def test_outage_in_a_removed_datacenter_names_that_datacenter(cluster):
    s1, t1 = cluster.start("s1 t1")
    t1.register("db", 5432)
    ask(cluster, s1, "db.service.dc2")
    t1.kill()
    for _ in range(6):
        ask(cluster, s1, "db.service.dc2")
    s1.put("agent/force-leave/t1.dc2?wan=1")
    ask(cluster, s1, "db.service.dc2")
    headline, (outage,) = ask(cluster, s1, "db.service.dc2")
    assert headline == "db.service.dc2 is down: the datacenter dc2 is unknown"
    assert "svcmesh join -wan" in outage["Advice"]


def test_overview_names_what_a_primary_takes_down_and_the_queries_that_fail_over(cluster):
    s1, c1, c2 = start(cluster)
    c2.register("orders", 80, Check={"CheckID": "orders", "TTL": "1h", "Status": "passing"})
    service = {"Service": "db", "Tags": ["primary"], "Failover": {"NearestN": 1}}
    s1.post("query", {"Name": "anywhere", "Service": service})
    ask(cluster, s1, "primary.db.service")
    assert s1.get("agent/overview")["QueriesFailingOver"] == []

    c1.kill()
    c2.put("agent/check/fail/orders?note=cannot+resolve+primary.db.service.consul")
    headline, _ = ask(cluster, s1, "primary.db.service")
    assert headline == "primary.db is down: c1 failed, taking down orders"
    assert s1.get("agent/overview")["QueriesFailingOver"] == ["anywhere"]


def test_overview_reports_no_failover_while_the_catalog_is_incomplete(cluster):
    s1, c1 = cluster.start("s1 c1")
    s1.register("db", 5432, Check=None)
    s1.post("query", {"Name": "main", "Service": {"Service": "db", "Failover": {"NearestN": 1}}})
    cluster.advance(20)
    cluster.isolate(c1)
    c1.kill()
    c1.start()
    for _ in cluster.during(30, every_s=10):
        assert c1.get("agent/overview")["QueriesFailingOver"] == []


def test_overview_lists_a_mesh_query_only_if_the_token_can_read_its_service(cluster):
    (s1,) = cluster.start("s1", secure=True)
    for name in "open", "secret":
        service = {"Service": name, "Connect": True, "Failover": {"NearestN": 1}}
        s1.post("query", {"Name": name, "Service": service})
    rules = 'query_prefix "" { policy = "read" } service "open" { policy = "read" }'
    s1.put("acl/policy", {"Name": "narrow", "Rules": rules})
    s1.token = s1.put("acl/token", {"Policies": [{"Name": "narrow"}]})["SecretID"]
    assert s1.get("agent/overview")["QueriesFailingOver"] == ["open"]
