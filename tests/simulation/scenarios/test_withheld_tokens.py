"""acl.md: a token that cannot reach another datacenter causes an error, not an empty result."""

from uuid import uuid4

import pytest

from svcmesh.acl.records import ANONYMOUS
from tests.simulation.clients import NXDOMAIN, SERVFAIL

pytestmark = pytest.mark.slow

ROOT = str(uuid4())
FOUND = ("NOERROR", [80])
NODES = 'node_prefix "" { policy = "read" }'
WEB = 'service "web" { policy = "read" }'
NAMES = "web.service.dc2", "web.service", "failover.query", "remote.query.dc2"
PATHS = (
    "health/service/web?dc=dc2",
    "catalog/service/web?dc=dc2",
    "query/remote/execute?dc=dc2",
    "query/failover/execute",
)
LISTS = "catalog/nodes", "catalog/services", "catalog/node-services/t1", "health/state/any", "kv/"


def start(cluster, reason):
    """Return a client in dc1 whose default token stays there, and the server of dc2."""
    if reason == "local token":
        s1, c1, t1 = cluster.start("s1 c1 t1", secure=True)
        body = {"Local": True, "Policies": [{"Name": "global-management"}]}
        c1.token = s1.put("acl/token", body)["SecretID"]
    else:
        tokens = {"master": ROOT, "agent": ROOT, "default": ROOT}
        acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
        s1, c1, t1 = cluster.add("s1 c1 t1", acl=acl)
        for node in s1, c1, t1:
            node.token = ROOT
            node.start()
        cluster.advance(20)
    t1.register("web", 80)
    t1.put("kv/app/a", b"1")
    t1.post("query", {"Name": "remote", "Service": {"Service": "web"}})
    c1.put("agent/token/default", {"Token": c1.token})
    c1.put("routing/web", {"Failover": ["web.service.dc2"]})
    failover = {"Service": "web", "Failover": {"Datacenters": ["dc2"]}}
    c1.post("query", {"Name": "failover", "Service": failover})
    return c1, t1


def allow_anonymous(cluster, server, rules):
    name = f"anonymous-{uuid4()}"
    server.put("acl/policy", {"Name": name, "Rules": rules})
    server.put(f"acl/token/{ANONYMOUS}", {"Policies": [{"Name": name}]})
    cluster.advance(5)


def transact(client, *reads):
    operations = [{"KV": {"Verb": verb, "Key": key}} for verb, key in map(str.split, reads)]
    return client.http("PUT", "txn?dc=dc2", operations)


@pytest.mark.parametrize("reason", ["no TLS", "local token"])
@pytest.mark.parametrize("remaining", [NODES, WEB], ids=["hidden service", "hidden nodes"])
def test_lookup_fails_once_the_anonymous_token_may_not_read_its_result(cluster, reason, remaining):
    c1, t1 = start(cluster, reason)
    allow_anonymous(cluster, t1, f"{NODES} {WEB}")
    assert {name: c1.dns(name) for name in NAMES} == dict.fromkeys(NAMES, FOUND)
    assert all(
        '"Port":80' in c1.http("GET", path).text.replace("ServicePort", "Port") for path in PATHS
    )

    allow_anonymous(cluster, t1, remaining)
    assert {name: c1.dns(name) for name in NAMES} == dict.fromkeys(NAMES, SERVFAIL)
    for path in PATHS:
        response = c1.http("GET", path)
        assert response.status in (403, 500), path
        assert "not sent to this datacenter" in response.text, path
    assert c1.http("GET", PATHS[0], token="anonymous").json == []

    allow_anonymous(cluster, t1, f"{NODES} {WEB}")
    assert {name: c1.dns(name) for name in NAMES} == dict.fromkeys(NAMES, FOUND)


def test_error_does_not_reveal_whether_anything_is_hidden(cluster):
    c1, t1 = start(cluster, "no TLS")
    allow_anonymous(cluster, t1, 'operator = "read"')
    for path in *LISTS, "kv/none/", "health/service/none", "health/state/critical":
        assert c1.http("GET", f"{path}?recurse&dc=dc2").status == 403, path
    for node in "t1", "none":
        assert c1.http("GET", f"internal/ui/node/{node}?dc=dc2").status == 403, node
    for read in "get app/a", "get none", "get-tree app/", "get-tree none/":
        assert "not sent to this datacenter" in transact(c1, read).text, read
    assert transact(c1, "set app/a").status == 409
    for name in "t1.node.dc2", "none.node.dc2", "none.service.dc2":
        assert c1.dns(name, "A") == SERVFAIL, name


def test_result_that_the_anonymous_token_may_read_can_be_empty(cluster):
    c1, t1 = start(cluster, "no TLS")
    keys = 'key_prefix "app/" { policy = "read" } key "one" { policy = "write" }'
    allow_anonymous(cluster, t1, f'{NODES} {WEB} service "db" {{ policy = "read" }} {keys}')
    for path in (
        "health/service/db?",
        "health/service/web?tag=none&",
        "catalog/nodes?node-meta=a&",
    ):
        assert c1.get(f"{path}dc=dc2") == [], path
    for path in "kv/app/none/?recurse&dc=dc2", "kv/one?dc=dc2", "internal/ui/node/none?dc=dc2":
        assert c1.http("GET", path).status == 404, path
    assert c1.http("GET", "coordinate/node/none?dc=dc2").status == 404
    assert c1.put("kv/one?cas=5&dc=dc2", b"1") is False
    assert transact(c1).status == transact(c1, "get-tree app/none/").status == 200
    for reads in ("get hidden", "get app/a"), ("get-tree hidden/", "get-tree a"):
        assert len(transact(c1, *reads).json["Results"]) == 1, reads
    assert c1.get("catalog/services?dc=dc2") == {"web": []}
    assert c1.get("catalog/node/none?dc=dc2") is None
    assert c1.dns("db.service.dc2") == c1.dns("none.node.dc2", "A") == NXDOMAIN

    t1.settings["acl"] = t1.settings["acl"] | {"enforce": False}
    t1.reload()
    cluster.advance(1)
    assert c1.get("health/service/none?dc=dc2") == c1.get("health/state/critical?dc=dc2") == []


def test_failover_skips_a_datacenter_that_hides_the_service(cluster):
    c1, t1 = start(cluster, "no TLS")
    allow_anonymous(cluster, t1, NODES)
    c1.register("backup", 81)
    c1.put("routing/web", {"Failover": ["web.service.dc2", "backup"]})
    cluster.advance(1)
    assert c1.dns("web.service") == ("NOERROR", [81])
