"""`why` uses the agent's token for DNS in other datacenters, which must give its caller nothing."""

import pytest

from svcmesh.api.why_dns import DNS_DISABLED
from tests.simulation.scenarios.acl_tokens import new_token

REMOTE = "dns/db?stored-in=dc2", "query/main?stored-in=dc2", "query/main"


@pytest.mark.parametrize(("secure", "dns_port"), [(True, 8600), (True, -1), (False, -1)])
def test_remote_instances_need_a_dns_port_and_remote_queries_a_permission(
    cluster, secure, dns_port
):
    s1, t1 = cluster.start("s1 t1", secure=secure, ports={"dns": dns_port})
    t1.register("db", 5432)
    query = {"Name": "main", "Service": {"Service": "db", "Failover": {"Datacenters": ["dc2"]}}}
    for server in s1, t1:
        server.post("query", query)
    expected = (0, DNS_DISABLED) if secure and dns_port < 0 else (1, "")
    for path in REMOTE:
        found = s1.get(f"agent/why/{path}")
        assert (len(found["Instances"]), found["Remote"]["Error"]) == expected, path
    s1.register("db", 5432)
    assert "Remote" not in s1.get("agent/why/query/main")
    if secure:
        rules = (f'{kind}_prefix "" {{ policy = "read" }}' for kind in ("agent", "node", "service"))
        s1.token = new_token(s1, " ".join(rules))
        assert s1.http("GET", "agent/why/query/main?stored-in=dc2").status == 404
