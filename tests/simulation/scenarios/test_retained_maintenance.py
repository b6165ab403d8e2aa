"""docs/discovery/services.md: maintenance with an end time outlives a deregistration."""

import pytest


@pytest.mark.slow
def test_other_agents_list_and_end_the_maintenance_of_a_deregistered_instance(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    web, db = (
        s1.put("acl/token", {"ServiceIdentities": [{"ServiceName": name}]})["SecretID"]
        for name in ("web", "db")
    )

    def listed(query="?retained"):
        return [one["ServiceID"] for one in s1.get(f"health/node/c1{query}") if one["ServiceID"]]

    def retain():
        c1.put("agent/service/register", {"Name": "web", "Port": 80})
        c1.put("node/maintenance/c1?service=web&enable=true&for=1h")
        c1.put("agent/service/deregister/web")
        cluster.advance(3)
        assert (listed(), listed("")) == (["web"], [])

    for agent, path in (
        (s1, "node/maintenance/c1?service=web&enable=false"),
        (c1, "agent/service/maintenance/web?enable=false"),
        (c1, "agent/check/deregister/_service_maintenance:web"),
    ):
        retain()
        assert agent.http("PUT", path, token=db).status == 403
        assert agent.http("PUT", path, token=web).status == 200
        cluster.wait_until(lambda: not listed(), within_s=5)

    retain()
    c1.kill()
    c1.start()
    cluster.advance(10)
    assert listed() == ["web"]
    c1.put("agent/service/register", {"Name": "web", "Port": 80})
    cluster.advance(3)
    assert s1.get("health/service/web")
    assert s1.get("health/service/web?passing") == []
