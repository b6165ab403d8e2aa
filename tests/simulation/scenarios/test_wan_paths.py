"""docs/discovery/datacenters.md: a firewall lets only one local server reach another datacenter."""

import pytest

from tests.simulation.cluster import RPC


@pytest.mark.slow
def test_reads_use_the_server_with_a_path_and_doctor_names_the_others(cluster):
    *servers, c1, t1 = cluster.start("s1 s2 s3 c1 t1")
    t1.put("kv/color", 1)

    for allowed in servers:
        first, second = (one for one in servers if one is not allowed)
        cluster.heal()
        cluster.isolate(t1, traffic=RPC, among=[first, second])
        cluster.advance(12)
        for agent in *servers, c1:
            assert agent.begin("GET", "kv/color?raw&dc=dc2").wait(0.5).json == 1, agent
        for agent in allowed, first, c1:
            assert agent.doctor() == [f"dc2: cannot be reached from {first}, {second}"], agent


@pytest.mark.slow
def test_server_without_wan_gossip_reads_through_another_server(cluster):
    s1, s2, s3, t1 = cluster.start("s1 s2 s3 t1")
    t1.put("kv/color", 1)
    t1.register("web", 80)
    for server in s2, s3:
        server.settings |= {"ports": {"serf_wan": -1}, "retry_join_wan": []}
        server.restart()
        cluster.advance(5)

    for server in s2, s3:
        assert server.get("agent/members?wan=1") == []
        assert server.get("kv/color?raw&dc=dc2") == 1
        assert server.dns("web.service.dc2") == ("NOERROR", [80])
        assert "No path to datacenter" in server.http("GET", "kv/color?dc=typo").text

    t1.kill()
    cluster.advance(5)
    assert s2.dns("db.service.dc2") == s1.dns("db.service.dc2") == ("SERVFAIL", [])
