"""A prepared query fails over with its own token, on servers and on client agents."""

import pytest


@pytest.mark.slow
def test_client_agent_fails_over_to_mesh_endpoints(cluster):
    s1, c1, t1 = cluster.start("s1 c1 t1", secure=True)
    sidecar = {"Port": 21000, "Check": {"TTL": "1h", "Status": "passing"}}
    t1.register("db", 80, Connect={"SidecarService": sidecar})
    reader = s1.put("acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})["SecretID"]
    service = {"Service": "db", "Failover": {"Datacenters": ["dc2"]}}
    s1.post("query", {"Name": "db", "Token": reader, "Service": service})
    caller = s1.put("acl/token", {})["SecretID"]
    cluster.advance(10)

    for agent in s1, c1:
        for query, port in ("", 80), ("?connect=true", 21000):
            found = agent.http("GET", f"query/db/execute{query}", token=caller).json
            assert [one["Service"]["Port"] for one in found["Nodes"]] == [port], (agent, query)
