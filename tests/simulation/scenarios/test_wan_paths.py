"""docs/discovery/datacenters.md: firewalls and tunnels between datacenters."""

import pytest

from tests.simulation.cluster import RPC
from tests.simulation.kernel.network import network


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


@pytest.mark.slow
def test_server_without_wan_gossip_does_not_turn_failover_off(cluster):
    def answers(*agents):
        return [one.dns(name) for one in agents for name in ("db.service", "db.query")]

    s1, s2, c1, t1 = nodes = cluster.add("s1 s2 c1 t1")
    s2.settings |= {"ports": {"serf_wan": -1}, "retry_join_wan": []}
    cluster.launch(nodes)
    t1.register("db", 80)
    s1.put("routing/db", {"NearestN": 1})
    s1.post("query", {"Name": "db", "Service": {"Service": "db", "Failover": {"NearestN": 1}}})
    cluster.advance(3)
    assert answers(s1, s2, c1) == [("NOERROR", [80])] * 6
    assert c1.dns("db.service.typo") == s2.dns("db.service.typo") == ("NXDOMAIN", [])

    s1.kill()
    for _ in cluster.during(20, every_s=5):
        assert ("NXDOMAIN", []) not in answers(s2, c1)

    s1.settings |= {"ports": {"serf_wan": -1}, "retry_join_wan": []}
    s1.start()
    cluster.wait_until(lambda: answers(s1, s2, c1) == [("NXDOMAIN", [])] * 6)


@pytest.mark.slow
def test_tunnel_that_drops_large_packets_works_or_doctor_names_its_mtu(cluster):
    network.wan_mtu = 1228
    s1, *_, t1 = cluster.start("s1 s2 s3 t1", secure=True)
    t1.put("kv/large", list(range(5000)))
    cluster.advance(15)
    assert (len(s1.get("kv/large?raw&dc=dc2")), s1.doctor()) == (5000, [])

    network.wan_mtu = 1227
    s1.begin("GET", "kv/large?raw&dc=dc2")
    cluster.advance(30)
    assert "Raise the path's MTU to 1280" in str(s1.doctor())

    network.wan_mtu = None
    cluster.wait_until(lambda: not s1.doctor())


@pytest.mark.slow
def test_no_token_crosses_the_wan_without_tls_and_doctor_says_so(cluster):
    def warns():
        return "tokens cross the WAN only over TLS" in str(s1.doctor())

    secret = "5d3b1c0e-7a52-4a8f-9c41-2f6e8b7d9a10"
    acl = {"enabled": True, "tokens": {"master": secret, "default": secret}}
    (s1,) = cluster.start("s1", acl=acl, primary_datacenter="dc1")
    assert not warns()
    (t1,) = cluster.start("t1", acl=acl, primary_datacenter="dc2")
    cluster.wait_until(warns)

    t1.put("acl/policy", {"Name": "no-db", "Rules": 'service "db" { policy = "deny" }'})
    t1.put("acl/token/00000000-0000-0000-0000-000000000002", {"Policies": [{"Name": "no-db"}]})
    t1.register("db", 1)
    t1.register("web", 2)
    cluster.advance(2)
    assert (t1.dns("db.service"), s1.dns("db.service.dc2")) == (("NOERROR", [1]), ("SERVFAIL", []))
    assert s1.dns("web.service.dc2") == ("NOERROR", [2])
