"""docs/discovery/datacenters.md: the agents that use a remote name share their server's watch."""

import pytest

from tests.simulation.kernel.network import network

pytestmark = pytest.mark.slow

WEB, SERVFAIL = "web.service.dc2", ("SERVFAIL", [])


def add_instance(server, port):
    service = {"Service": "web", "Port": port, "Tags": ["x" * 1000]}
    server.put("catalog/register", {"Node": f"n{port}", "Address": "10.9.0.1", "Service": service})


def test_wan_traffic_of_a_change_grows_with_neither_the_agents_nor_the_service(cluster):
    cluster.start("s1 s2 s3 t1 t2 t3", secure=True)
    agents = cluster.start(" ".join(f"c{number}" for number in range(1, 13)))
    for port in range(1, 21):
        add_instance(cluster["t1"], port)
    cluster.advance(10)  # Until the servers have connected, TLS handshakes would be counted too.

    def bytes_of_a_change(port, interested):
        assert all(one.dns(WEB, "A")[1] for one in interested)
        cluster.advance(1)
        before = network.wan_rpc_bytes
        add_instance(cluster["t1"], port)
        cluster.advance(0.2)
        assert all(port in one.dns(WEB)[1] for one in interested)
        return network.wan_rpc_bytes - before

    with_one = bytes_of_a_change(21, agents[:1])
    with_all = bytes_of_a_change(22, cluster.agents())
    assert 1000 < with_one < 2000  # The instance has a tag of 1,000 bytes.
    assert with_one < with_all <= 3.5 * with_one


def test_name_that_another_agent_uses_resolves_at_once_and_in_an_outage(cluster):
    cluster.set_wan_round_trip(0.3)
    _, t1 = cluster.start("s1 t1", dns_config={"allow_stale": False})
    c1, c2 = cluster.start("c1 c2")
    t1.register("web", 80)
    lookups = (WEB, "SRV"), ("t1.node.dc2", "A")
    expected = [("NOERROR", [80]), ("NOERROR", [t1.ip])]
    assert [c1.dns(*one) for one in lookups] == expected
    asked_at = cluster.now
    assert [c2.dns(*one) for one in lookups] == expected
    assert cluster.now - asked_at < 0.1

    cluster.isolate(t1)
    for wait_s in 4, 20:
        cluster.advance(wait_s)
        c2.restart()
        assert [c2.dns(*one) for one in lookups] == expected
    for settings in {"allow_stale": False}, {"max_stale": "10s"}:
        c2.settings["dns_config"] = settings
        c2.restart()
        assert c2.dns(WEB) == SERVFAIL


def test_tokens_share_nothing_and_a_permission_in_the_other_datacenter_applies(cluster):
    s1, c1, c2, t1 = cluster.start("s1 c1 c2 t1", secure=True)
    t1.register("web", 80)
    rules = 'service "web" { policy = "read" } node_prefix "" { policy = "read" }'
    policy = s1.put("acl/policy", {"Name": "web", "Rules": rules, "Datacenters": ["dc2"]})
    for agent, policies in (c1, [{"Name": "web"}]), (c2, []):
        secret = s1.put("acl/token", {"Policies": policies})["SecretID"]
        agent.put("agent/token/default", {"Token": secret})
    cluster.advance(5)
    assert [one.dns(WEB)[1] for one in (s1, c1, c2)] == [[80], [80], []]
    s1.delete(f"acl/policy/{policy['ID']}")
    cluster.advance(2)
    assert [one.dns(WEB)[1] for one in (s1, c1, c2)] == [[80], [], []]


def test_each_token_follows_only_the_instances_that_it_may_read(cluster):
    s1, c1, c2, t1 = cluster.start("s1 c1 c2 t1", secure=True)

    def policy(agent, prefix):
        rules = f'service "web" {{ policy = "read" }} node_prefix "{prefix}" {{ policy = "read" }}'
        return {"Name": agent.name, "Rules": rules}

    def ports_after_adding(*ports):
        for port in ports:
            add_instance(t1, port)
        cluster.advance(2)
        return [one.dns(WEB)[1] for one in (c1, c2)]

    policy_ids = {}
    for agent in c1, c2:
        policy_ids[agent] = s1.put("acl/policy", policy(agent, "n"))["ID"]
        secret = s1.put("acl/token", {"Policies": [{"Name": agent.name}]})["SecretID"]
        agent.put("agent/token/default", {"Token": secret})
    assert ports_after_adding(10, 20) == [[10, 20], [10, 20]]
    assert ports_after_adding(21) == [[10, 20, 21], [10, 20, 21]]
    s1.put(f"acl/policy/{policy_ids[c2]}", policy(c2, "n1"))
    assert ports_after_adding() == [[10, 20, 21], [10]]
    assert ports_after_adding(11, 22) == [[10, 11, 20, 21, 22], [10, 11]]
