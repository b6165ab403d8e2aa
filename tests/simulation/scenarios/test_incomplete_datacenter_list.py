"""Failover while restarted servers wait for the datacenters that another server may know."""

import pytest

from tests.simulation.clients import SERVFAIL

pytestmark = pytest.mark.slow


def test_failover_uses_the_known_datacenters_but_does_not_report_an_absence(cluster):
    s1, s2, s3, c1, t1 = cluster.start("s1 s2 s3 c1 t1", leave_on_terminate=False)
    t1.register("db", 5432)
    for name, failover in ("named", {"Datacenters": ["dc2"]}), ("nearest", {"NearestN": 1}):
        s1.post("query", {"Name": name, "Service": {"Service": "db", "Failover": failover}})
    for name in "db", "absent":
        s1.put(f"routing/{name}", {"Targets": [{"Name": name}], "NearestN": 1})
    cluster.advance(10)

    cluster.isolate(s3, traffic=8300)
    for node in s1, s2, c1:
        node.kill()
    for node in s1, s2, c1:
        node.start()
        cluster.wait_until(lambda node=node: "s3" in node.members())
    cluster.advance(30)
    # A client's first request for the list waits for s3, which takes longer than a lookup may.
    cluster.wait_until(lambda: c1.dns("db.service").values, within_s=3)
    for node in s1, c1:
        for name in "db.service.dc2", "db.service", "named.query", "nearest.query":
            assert node.dns(name).values == [5432], (node, name)
        assert node.dns("absent.service") == SERVFAIL

    cluster.heal()
    cluster.wait_until(lambda: c1.dns("absent.service").code == "NXDOMAIN")
