"""`svcmesh why` explains names whose instances are not in the agent's own catalog."""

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
    cluster.advance(10)
    s1.power_off()
    c1.kill()
    c1.start()

    started_at = cluster.now
    assert run_cli(c1, "why", "c1").output.startswith("c1 is alive")
    assert cluster.now - started_at < 5
    assert "catalog, which may be incomplete" in run_cli(c1, "why", "db.service.consul").output
    for name in "main.query", "db.service.dc1":
        assert "c1 answers SERVFAIL" in run_cli(c1, "resolve", name).output
