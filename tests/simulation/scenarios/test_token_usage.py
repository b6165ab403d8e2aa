"""acl.md: "Rotate tokens", and what `svcmesh acl token usage` shows."""

import pytest

from svcmesh.acl.report_sync import ALIVE_S
from svcmesh.acl.usage_reports import FILE
from tests.simulation.eureka import EurekaRequest
from tests.simulation.scenarios.acl_tokens import create_token
from tests.simulation.xds import Subscription

pytestmark = pytest.mark.slow

REPORTED_S = ALIVE_S + 2


def usage(server, token):
    (found,) = server.get(f"acl/usage?accessor={token['AccessorID']}")["Tokens"]
    return found


def sightings(server, token):
    return [(use["Nodes"], use["Forwarded"]) for use in usage(server, token)["Seen"]]


def http(method, path, body=None):
    return lambda node, secret: node.http(method, path, body, token=secret)


def cached(path):
    """Make the response with another token of the same permissions, so that it is in the cache."""

    def send(node, secret):
        for token in (node.token, node.token, secret):
            assert node.http("GET", path, token=token).status == 200

    return send


INTERFACES = {
    "agent": http("GET", "agent/self"),
    "catalog": http("GET", "health/service/payroll?passing"),
    "cached catalog": cached("catalog/services"),
    "cached KV": cached("kv/color"),
    "KV write": http("PUT", "kv/other", b"1"),
    "at the leader": http("GET", "acl/policies"),
    "parameter": lambda node, secret: node.http("GET", f"kv/color?token={secret}", token=""),
    "Eureka": lambda node, secret: EurekaRequest(node, "GET", "", token=secret).wait(),
    "xDS": lambda node, secret: Subscription(node, token=secret),
}


@pytest.mark.parametrize("name", ["s1", "c1"])
def test_one_request_through_any_interface_is_seen_on_its_host(cluster, name):
    s1, _ = cluster.start("s1 c1", secure=True, ports={"grpc": 8502, "eureka": 8761})
    s1.register("payroll", 80)
    s1.put("kv/color", b"blue")
    tokens = {interface: create_token(s1) for interface in INTERFACES}
    idle = create_token(s1)
    cluster.advance(3)

    for interface, send in INTERFACES.items():
        send(cluster[name], tokens[interface]["SecretID"])
    cluster.advance(REPORTED_S)

    found = {interface: sightings(s1, token) for interface, token in tokens.items()}
    assert found == {interface: [([name], False)] for interface in INTERFACES}
    assert sightings(s1, idle) == []


def test_token_of_a_prepared_query_is_seen_at_each_dns_lookup(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    s1.register("web", 80)
    token = create_token(s1)
    s1.post("query", {"Name": "q", "Token": token["SecretID"], "Service": {"Service": "web"}})
    times = set()
    for _ in range(2):
        cluster.advance(REPORTED_S)
        assert c1.dns("q.query") == ("NOERROR", [80])
        cluster.advance(REPORTED_S)
        times |= {use["Time"] for use in usage(s1, token)["Seen"] if "c1" in use["Nodes"]}
    assert len(times) == 2


def test_request_from_another_datacenter_is_seen_as_forwarded(cluster):
    s1, t1 = cluster.start("s1 t1", secure=True)
    token = create_token(s1)
    cluster.advance(5)
    assert t1.http("GET", "kv/?keys&dc=dc1", token=token["SecretID"]).status == 200
    assert sightings(s1, token) == [(["s1"], True)]
    (remote,) = s1.get(f"acl/usage?dc=dc2&accessor={token['AccessorID']}")["Tokens"]
    assert [use["Nodes"] for use in remote["Seen"]] == [["t1"]]


def test_own_tokens_are_configured_and_idle_agents_write_nothing(cluster):
    s1, *_ = nodes = cluster.start("s1 c1 t1", secure=True)
    cluster.advance(REPORTED_S)
    before = [(node.data_dir / FILE).read_bytes() for node in nodes]
    cluster.advance(150)
    assert [(node.data_dir / FILE).read_bytes() for node in nodes] == before

    own = [token for token in s1.get("acl/usage")["Tokens"] if token["Configured"]]
    assert sorted(token["Configured"] for token in own) == [["c1"], ["c1", "s1"], ["s1"]]
    assert [token["Seen"] for token in own] == [[], [], []]


def test_record_survives_restarts_and_a_failed_host_is_named(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    cluster.advance(REPORTED_S)
    token, since = create_token(s1), s1.get("acl/usage")["Since"]
    c1.http("GET", "agent/self", token=token["SecretID"])
    c1.restart()
    s1.restart()
    cluster.advance(REPORTED_S)
    assert sightings(s1, token) == [(["c1"], False)]
    assert s1.get("acl/usage")["Since"] == since

    c1.power_off()
    cluster.advance(3 * ALIVE_S)
    assert s1.get("acl/usage")["Unknown"] == ["c1"]


def test_rotation_finds_the_host_that_still_uses_the_old_token(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2", secure=True)
    old = create_token(s1, Description="app")
    for node in (c1, c2):
        node.http("GET", "kv/color", token=old["SecretID"])
    cluster.advance(120)
    c2.http("GET", "kv/color", token=old["SecretID"])
    cluster.advance(REPORTED_S)

    latest, earlier = usage(s1, old)["Seen"]
    assert (latest["Nodes"], earlier["Nodes"]) == (["c2"], ["c1"])
    assert c1.http("GET", "acl/usage", token="").status == 403
    s1.delete(f"acl/token/{old['AccessorID']}")
    assert s1.http("GET", f"acl/usage?accessor={old['AccessorID']}").status == 404
