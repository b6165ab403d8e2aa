"""docs/operate/recovery.md: a rebuilt datacenter is unknown until a client has joined it."""

import pytest

from svcmesh.acl.records import ANONYMOUS
from tests.simulation.clients import NXDOMAIN, SERVFAIL
from tests.simulation.node import FAILED

pytestmark = pytest.mark.slow

FAST_WAN = {"gossip_wan": {"probe_interval": "1s", "probe_timeout": "500ms"}}
LISTS = "catalog/services", "catalog/nodes", "health/service/db", "health/state/any"


def lose(cluster, server):
    cluster.advance(3)  # Until WAN gossip has spread the cluster's ID.
    server.power_off()
    cluster.wait_until(lambda: cluster["s1"].members(FAILED, wan=True), within_s=200)


def start_new_server(cluster, name="t7", **settings):
    joins = {"retry_join": [], "retry_join_wan": [cluster["s1"].ip]}
    [server] = cluster.add(name, bootstrap_expect=1, **joins, **FAST_WAN, **settings)
    if cluster.security:
        cluster.security.configure(server)
    server.start()
    cluster.advance(8)
    return server


def test_other_datacenters_get_no_empty_result_until_they_get_the_clients_services(cluster):
    _, c1, t1, d1, d2, u1 = cluster.start("s1 c1 t1 d1 d2 u1", **FAST_WAN)
    d1.register("web", 81)
    d2.register("db", 82)
    u1.register("db", 83)
    c1.put("routing/any", {"Failover": ["db.service.dc2", "db.service.dc3"]})
    cluster.wait_until(lambda: c1.dns("web.service.dc2").values == [81])
    lose(cluster, t1)
    t7 = start_new_server(cluster, services=[{"name": "own", "port": 84}])
    for _ in cluster.during(70, every_s=5):
        assert c1.dns("web.service.dc2") == ("NOERROR", [81])
        assert c1.dns("db.service.dc2") == c1.dns("d2.node.dc2", "A") == SERVFAIL
        assert c1.dns("any.service") == ("NOERROR", [83])
        assert c1.dns("own.service.dc2") == ("NOERROR", [84])
        assert t7.get("health/service/db") == []  # A cached response must not reach dc1.
        for path in LISTS:
            response = c1.http("GET", f"{path}?dc=dc2")
            assert response.status == 500, path
            assert "no client agent has joined" in response.text, path
    c1.put("kv/color?dc=dc2", "green")
    assert c1.http("GET", "kv/color?dc=dc2&raw").text == '"green"'

    d1.begin("PUT", f"agent/join/{t7.ip}")
    cluster.set_wan_round_trip(0.001)
    for _ in cluster.during(3, every_s=0.001):
        response = cluster["s1"].http("GET", "health/service/db?dc=dc2")
        if response.status == 200:
            break
    assert [entry["Service"]["Port"] for entry in response.json] == [82]
    cluster.wait_until(lambda: c1.dns("any.service").values == [82], within_s=10)
    assert c1.dns("missing.service.dc2") == NXDOMAIN


@pytest.mark.parametrize("end", ["force-leave", "time"])
def test_rebuilt_datacenter_without_clients_gives_nxdomain_again(cluster, end):
    s1, t1 = cluster.start("s1 t1", **FAST_WAN)
    assert s1.dns("missing.service.dc2") == NXDOMAIN
    lose(cluster, t1)
    start_new_server(cluster)
    cluster.skip(hours=0.4)
    cluster.advance(10)
    assert s1.dns("missing.service.dc2") == SERVFAIL
    if end == "time":
        cluster.skip(hours=0.1)
    else:
        s1.put("agent/force-leave/t1.dc2?wan=1")
    cluster.advance(10)
    assert s1.dns("missing.service.dc2") == NXDOMAIN
    assert s1.get("catalog/services?dc=dc2") == {"consul": []}


def test_server_that_is_rebuilt_in_place_gives_no_nxdomain_before_its_clients_return(cluster):
    s1, t1, d1 = cluster.start("s1 t1 d1", **FAST_WAN)
    d1.register("db", 82)
    lose(cluster, t1)
    t1.wipe()
    cluster.cut(t1, d1)
    t1.start()
    answers = [s1.dns("db.service.dc2") for _ in cluster.during(30)]
    assert answers == [SERVFAIL] * len(answers)
    cluster.heal()
    cluster.wait_until(lambda: s1.dns("db.service.dc2").values == [82], within_s=60)


@pytest.mark.parametrize("withdrawal", ["maintenance/own?enable=true", "deregister/own"])
def test_withdrawn_instance_of_the_new_server_is_not_served_as_a_last_result(cluster, withdrawal):
    s1, t1 = cluster.start("s1 t1", **FAST_WAN)
    failover = {"Service": "own", "Failover": {"Datacenters": ["dc2"]}}
    s1.post("query", {"Name": "own", "Service": failover})
    lose(cluster, t1)
    t7 = start_new_server(cluster)
    t7.register("own", 84, ID="own")
    names = "own.service.dc2", "own.query"
    cluster.wait_until(lambda: all(s1.dns(name).values == [84] for name in names))
    t7.put(f"agent/service/{withdrawal}")
    cluster.advance(5)
    assert [s1.dns(name) for name in names] == [NXDOMAIN, NXDOMAIN]
    assert s1.dns("other.own.service.dc2") == s1.dns("missing.service.dc2") == SERVFAIL


def test_starting_instance_of_the_new_server_does_not_hide_those_of_the_clients(cluster):
    s1, t1, d1 = cluster.start("s1 t1 d1", **FAST_WAN)
    d1.register("web", 81)
    cluster.wait_until(lambda: s1.dns("web.service.dc2").values == [81])
    lose(cluster, t1)
    starting = {"name": "web", "port": 84, "check": {"ttl": "1h"}}
    t7 = start_new_server(cluster, services=[starting])
    for _ in cluster.during(30, every_s=5):
        assert s1.dns("web.service.dc2") == ("NOERROR", [81])
    t7.put("agent/service/deregister/web")
    cluster.advance(5)
    assert s1.dns("web.service.dc2") == ("NOERROR", [81])


def test_service_of_the_new_server_stops_resolving_once_acls_hide_it(cluster):
    s1, t1 = cluster.start("s1 t1", secure=True, **FAST_WAN)
    s1.put(f"acl/token/{ANONYMOUS}", {"Policies": []})
    rules = 'node_prefix "" { policy = "read" } service "own" { policy = "read" }'
    s1.put("acl/policy", {"Name": "own", "Rules": rules})
    token = s1.put("acl/token", {"Policies": [{"Name": "own"}]})
    lose(cluster, t1)
    t7 = start_new_server(cluster)
    cluster.advance(15)  # Until it has replicated the token.
    t7.register("own", 84)
    t7.post("query", {"Name": "own", "Service": {"Service": "own"}, "Token": token["SecretID"]})
    cluster.wait_until(lambda: s1.dns("own.query.dc2").values == [84])
    assert s1.dns("missing.service.dc2") == SERVFAIL
    s1.delete(f"acl/token/{token['AccessorID']}")
    cluster.wait_until(lambda: s1.dns("own.query.dc2") == NXDOMAIN, within_s=60)
