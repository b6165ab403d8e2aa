"""`svcmesh why` explains names whose instances are not in the agent's own catalog."""

import re
import shutil

import pytest

from tests.simulation.cli_runner import run_cli

pytestmark = pytest.mark.slow

EXPLANATIONS = {
    "primary.db.service.dc2": "it has no tag primary",
    "main.query.dc2": "run `svcmesh why main.query` on an agent in dc2",
    "far.query": "No instance of service db is registered in this datacenter",
    "shop.service": "primary.db.service.dc2",
}
"""Names of the primary in dc2, and a part of the output for each when there is no primary."""


def test_why_agrees_with_dns_on_a_primary_in_another_datacenter(cluster):
    s1, c1, t1 = cluster.start("s1 c1 t1", secure=True)
    t1.register("db", 5432, Checks=[{"CheckID": "role", "TTL": "9000h", "Tag": "primary"}])
    primary = {"Service": "db", "Tags": ["primary"]}
    t1.post("query", {"Name": "main", "Service": primary})
    s1.post("query", {"Name": "far", "Service": primary | {"Failover": {"Datacenters": ["dc2"]}}})
    s1.put("routing/shop", {"Targets": [{"Name": "primary.db.service.dc2", "Weight": 1}]})

    t1.put("agent/check/pass/role")
    cluster.advance(10)
    for name in EXPLANATIONS:
        status, output = run_cli(c1, "why", name)
        assert (status, t1.ip in output) == (0, True), output
        assert c1.dns(name, "A").values == [t1.ip]

    t1.put("agent/check/fail/role")
    cluster.advance(20)
    for name, explanation in EXPLANATIONS.items():
        status, output = run_cli(c1, "why", name)
        assert (status, explanation in output) == (0, True), output
        assert c1.dns(name, "A").values == []
    assert run_cli(c1, "why", "typo.query.dc2").status == 1


def test_why_and_resolve_work_on_an_agent_that_cannot_sync(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.register("sick", 80, Check={"TTL": "1h"})
    cluster.advance(10)
    s1.power_off()
    c1.kill()
    c1.start()

    started_at = cluster.now
    assert run_cli(c1, "why", "c1").output.startswith("c1 is alive")
    for name in "sick", "sick.service.consul", "blue.sick", "sick.service.dc1":
        assert "service:sick" in run_cli(c1, "why", name).output
    for name in "sick", "other", "main.query", "db.service.dc2":
        assert "has not synced its catalog" in run_cli(c1, "why", name).output
    assert run_cli(c1, "why", "c1.node.consul").output.startswith("c1 is alive")
    assert cluster.now - started_at < 5
    assert "catalog, which may be incomplete" in run_cli(c1, "why", "db.service.consul").output
    for name in "main.query", "db.service.dc1":
        assert "c1 answers SERVFAIL" in run_cli(c1, "resolve", name).output


def explanations(node, name):
    return [run_cli(node, command, name).output for command in ("why", "resolve")]


def assert_explained(node, name, *parts):
    for output in explanations(node, name):
        assert all(part in output for part in parts), output


@pytest.mark.parametrize("failure", ["kill", "power_off"])
def test_explanations_name_the_datacenter_that_answers_and_a_stale_result(cluster, failure):
    s1, c1, t1 = cluster.start("s1 c1 t1", secure=True)
    for node in c1, t1:
        node.register("db", 5432, Check={"CheckID": "up", "TTL": "9000h"})
    service = {"Service": "db", "Failover": {"Datacenters": ["dc-2", "dc2"]}}
    s1.post("query", {"Name": "main", "Service": service})
    s1.post("query", {"Name": "own", "Service": service, "Token": s1.token})
    s1.post("query", {"Name": "unused", "Service": service})
    t1.post("query", {"Name": "far", "Service": {"Service": "db"}})
    s1.put("routing/db", {"Failover": ["db.service.dc2"]})
    cluster.advance(10)
    for name in "main.query", "own.query":
        assert_explained(c1, name, "found no instance in dc2", "dc-2, which is not a known")

    t1.put("agent/check/pass/up")
    cluster.advance(5)
    names = "main.query", "own.query", "far.query.dc2", "db", "db.service.dc2"
    for name in names:
        assert_explained(c1, name, "dc2", t1.ip)
        assert "stale" not in str(explanations(c1, name))
    assert_explained(c1, "main.query", "has failed over to dc2")
    assert "because its check up" in run_cli(c1, "why", "main.query").output
    assert '"Answers"' in run_cli(c1, "why", "-format=json", "main.query").output
    assert "comes from dc2" in run_cli(c1, "resolve", "t1.node.dc2").output

    getattr(t1, failure)()
    cluster.advance(15)
    for name in names:
        assert c1.dns(name if "." in name else f"{name}.service", "A").values == [t1.ip]
        assert_explained(c1, name, "dc2", t1.ip, "stale")
    assert "stale" in run_cli(c1, "resolve", "t1.node.dc2").output
    assert_explained(c1, "unused.query", "DNS has no result from dc2")

    c1.put("agent/check/pass/up")
    cluster.advance(1)
    for name in "main.query", "own.query":
        assert "Remote" not in c1.get(f"agent/why/query/{name.removesuffix('.query')}?type=AAAA")


def test_refused_read_is_reported_as_refused_whether_or_not_the_name_exists(cluster):
    s1, t1 = cluster.start("s1 t1", secure=True)
    t1.register("db", 5432)
    for node in s1, t1:
        for name in "main", "open":
            service = {"Service": "db", "Failover": {"NearestN": 1}}
            node.post("query", {"Name": name, "Service": service})
    rules = " ".join(
        f'{subject} {{ policy = "read" }}'
        for subject in ('agent_prefix ""', 'node_prefix ""', 'query "open"', 'service "my.app"')
    )
    s1.put("acl/policy", {"Name": "narrow", "Rules": rules})
    s1.token = s1.put("acl/token", {"Policies": [{"Name": "narrow"}]})["SecretID"]
    cluster.advance(10)

    for name in "main.query", "typo.query", "main.query.dc2":
        assert_explained(s1, name, "lacks query:read")
        assert "set-agent-token" not in str(explanations(s1, name))
    for name in "db", "typo", "db.service.consul", "db.service.dc2":
        assert_explained(s1, name, "lacks service:read")
    assert "lacks service:read" in run_cli(s1, "why", "primary.db").output
    assert "lacks service:read" not in run_cli(s1, "why", "my.app").output
    for path in "open", "open?stored-in=dc2":
        assert s1.get(f"agent/why/query/{path}")["Instances"] == []
    assert s1.get("agent/overview")["QueriesFailingOver"] == []


def test_why_points_from_a_mistaken_name_to_the_right_one(cluster):
    s1, c1, _ = cluster.start("s1 c1 t1")
    c1.register("db", 5432, Tags=["replica"])
    s1.register("db", 5432, Tags=["primary"], Check={"TTL": "1h"})
    s1.post("query", {"Name": "main", "Service": {"Service": "bd"}})
    external = {"Service": {"Service": "pg"}, "Check": {"Name": "tcp", "Status": "passing"}}
    s1.put("catalog/register", {"Node": "rds", "Address": "192.0.2.1", **external})
    cluster.advance(10)

    for args, expected in {
        "main": "run `svcmesh why main.query`",
        "main.query": "The prepared query main selects that service",
        "db.service.dc3": "can list are: dc1, dc2",
        "dc2": "dc2 is a datacenter",
        "t1.dc2": "run `svcmesh why t1` on an agent",
        "db -datacenter=dc2": "db.service.dc2",
        "db -datacenter dc2": "db.service.dc2",
        "primry.db": "these tags: primary, replica",
        "primary.db": "no instance\n\ndb on s1",
        "pg": "is passing\n  svcmesh does not run the checks",
    }.items():
        assert expected in run_cli(c1, "why", *args.split()).output


def test_first_explanation_in_an_outage_finds_the_result_that_dns_has_cached(cluster):
    s1, c1, t1 = cluster.start("s1 c1 t1")
    t1.register("db", 5432)
    s1.post("query", {"Name": "main", "Service": {"Service": "db", "Failover": {"NearestN": 1}}})
    cluster.wait_until(lambda: all(node.dns("main.query").values for node in (s1, c1)))
    t1.kill()
    cluster.advance(5)
    for node in s1, c1:
        assert_explained(node, "main.query", "failed over to dc2", "stale")


def test_doctor_on_a_cloned_host_starts_with_the_copied_id_and_advises_no_new_server(cluster):
    _, c1 = cluster.start("s1 c1")
    cluster.advance(30)
    (c2,) = cluster.add("c2")
    shutil.copytree(c1.data_dir, c2.data_dir, dirs_exist_ok=True)
    c2.start()
    cluster.advance(40)
    output = run_cli(c2, "doctor").output
    assert re.search("copied|same node ID", output.splitlines()[0]), output
    assert "-bootstrap-expect" not in output


def test_result_from_a_servers_shared_watch_is_stale_soon_after_a_datacenter_goes_silent(cluster):
    s1, c1, c2, t1 = cluster.start("s1 c1 c2 t1", discovery_max_stale="10m")
    t1.register("db", 5432)
    s1.put("routing/db", {"Failover": ["db.service.dc2"]})
    cluster.advance(10)
    assert_explained(c1, "db.service.dc2", "comes from dc2")

    cluster.isolate(t1)
    cluster.advance(5)
    for node in c1, c2:
        for name in "db", "db.service.dc2":
            assert_explained(node, name, t1.ip, "stale")
    cluster.heal()
    cluster.wait_until(lambda: "stale" not in str(explanations(c2, "db")))
