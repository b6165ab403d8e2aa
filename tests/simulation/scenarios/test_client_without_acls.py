"""docs/operate/acl.md: "The default policy on client agents", for a client without ACLs."""

import re

import pytest

from svcmesh.acl.records import ANONYMOUS
from tests.simulation.clients import NXDOMAIN, SERVFAIL
from tests.simulation.eureka import EurekaRequest
from tests.simulation.scenarios.acl_settings import ROOT, acl, enforce
from tests.simulation.scenarios.recursor import Recursor
from tests.simulation.xds import Subscription

pytestmark = pytest.mark.slow

ADVICE = 'Add acl { enabled = true, default_policy = "deny" }'
REQUESTS = [
    ("GET", "health/service/payroll", None),
    ("GET", "catalog/services", None),
    ("GET", "agent/members", None),
    ("GET", "agent/doctor", None),
    ("GET", "operator/keyring", None),
    ("PUT", "agent/service/register", {"Name": "db"}),
    ("PUT", "agent/check/pass/../../service/register", {"Name": "db"}),
    ("PUT", "catalog/register", {"Node": "ext", "Address": "192.0.2.1"}),
    ("PUT", "routing/db", {"Prefer": "zone"}),
    ("POST", "query", {"Name": "geo", "Service": {"Service": "db"}}),
    ("PUT", "event/fire/deploy", None),
]


def start(cluster, names="s1 c1", **client_settings):
    """Start servers that only record denials, and clients without ACLs."""
    nodes = cluster.add(names)
    for node in nodes:
        node.token = ROOT if node.is_server else ""
        node.settings |= {"acl": acl(enforce=False)} if node.is_server else client_settings
    cluster.launch(nodes)
    nodes[0].register("payroll", 5432)
    cluster.advance(1)
    return nodes


def allow_anonymous(server, rules):
    server.put("acl/policy", {"Name": "anonymous", "Rules": rules})
    server.put(f"acl/token/{ANONYMOUS}", {"Policies": [{"Name": "anonymous"}]})


def is_refusal(response):
    return response.status == 500 and ADVICE in response.text


def refuses(client):
    return is_refusal(client.http("GET", "agent/self"))


def test_client_refuses_http_requests_only_while_the_servers_enforce_deny(cluster):
    s1, c1 = start(cluster)
    index = c1.http(*REQUESTS[0]).index
    waiting = c1.begin("GET", f"health/service/payroll?index={index}")
    log = c1.begin("GET", "agent/monitor?loglevel=debug")
    cluster.advance(1)

    enforce(cluster, s1)
    for token in "", ROOT:
        assert [one for one in REQUESTS if c1.http(*one, token=token).status == 200] == []
    assert is_refusal(c1.http("GET", "agent/doctor"))
    s1.register("payroll", 5433)
    assert is_refusal(waiting.wait())
    assert log.is_done()
    assert "payroll" not in log.wait().text
    assert s1.get("catalog/services").keys() == {"consul", "payroll"}

    enforce(cluster, s1, is_enforced=False)
    assert c1.get("health/service/payroll")
    assert c1.dns("payroll.service") == ("NOERROR", [5433])


def test_dns_shows_only_what_the_anonymous_token_may_read(cluster):
    s1, c1 = start(cluster, service={"name": "own", "port": 81})
    s1.post("query", {"Name": "pay", "Service": {"Service": "payroll"}})
    cluster.wait_until(lambda: c1.dns("pay.query").values and c1.dns("payroll.service").values)

    enforce(cluster, s1)
    for name in "payroll.service", "payroll.service.dc1", "own.service", "none.service":
        assert c1.dns(name) == NXDOMAIN, name
    assert c1.dns("s1.node", "A") == c1.dns("none.node", "A") == NXDOMAIN
    assert c1.dns("pay.query") == SERVFAIL

    allow_anonymous(s1, 'service "payroll" { policy = "read" } node_prefix "" { policy = "read" }')
    cluster.advance(1)
    assert c1.dns("payroll.service") == ("NOERROR", [5432])
    assert c1.dns("s1.node", "A").values == [s1.ip]
    c1.kill()
    c1.start()
    for _ in cluster.during(3, every_s=0.05):
        assert c1.dns("own.service").values == []
    assert c1.dns("payroll.service") == ("NOERROR", [5432])


def test_recursors_answer_all_reverse_lookups_of_a_refusing_client(cluster):
    recursor = Recursor(cluster)
    s1, c1, c2 = start(cluster, "s1 c1 c2")
    c1.settings["recursors"] = [recursor.IP]
    c1.reload()
    cluster.advance(1)
    own_name = ("NOERROR", ["s1.node.dc1.svcmesh."])
    assert recursor.reverse_lookup(c1, s1.ip) == own_name

    enforce(cluster, s1)
    for address in "192.0.2.1", s1.ip:
        assert recursor.reverse_lookup(c1, address) == recursor.ANSWER
        assert recursor.reverse_lookup(c2, address) == SERVFAIL

    enforce(cluster, s1, is_enforced=False)
    assert recursor.reverse_lookup(c1, s1.ip) == own_name


def test_services_of_the_client_stay_in_dns_and_accept_heartbeats(cluster):
    s1, c1 = start(cluster)
    allow_anonymous(s1, 'service "web" { policy = "read" } node_prefix "" { policy = "write" }')
    c1.register("web", 80, Check={"TTL": "10s", "Status": "passing"})
    enforce(cluster, s1)
    for _ in cluster.during(30, every_s=5):
        c1.put("agent/check/pass/service:web")
        assert s1.dns("web.service") == ("NOERROR", [80])
    assert is_refusal(s1.http("PUT", "node/deregister/c1?service=web"))
    c1.put("agent/check/update/service:web", {"Status": "critical"})
    cluster.wait_until(lambda: s1.dns("web.service") == NXDOMAIN, within_s=2)


def test_xds_calls_end_and_eureka_requests_fail(cluster):
    s1, c1 = start(cluster, ports={"grpc": 8502, "eureka": 8761})
    before = Subscription(c1)
    cluster.advance(1)
    assert s1.ip.encode() in before.news()[0]
    assert "PAYROLL" in EurekaRequest(c1, "GET", "").wait().text

    enforce(cluster, s1)
    after = Subscription(c1)
    s1.register("payroll", 5433)
    cluster.advance(1)
    for data, headers in before.news(), after.news():
        assert (data, headers[b"grpc-status"]) == (b"", b"14")
        assert ADVICE.encode() in headers[b"grpc-message"]
    assert is_refusal(EurekaRequest(c1, "GET", "").wait())
    assert is_refusal(EurekaRequest(c1, "POST", "SHOP", {"instance": {}}).wait())

    enforce(cluster, s1, is_enforced=False)
    again = Subscription(c1)
    cluster.advance(1)
    assert s1.ip.encode() in again.news()[0]


def test_majority_of_the_servers_decides_and_a_tie_changes_nothing(cluster):
    s1, s2, s3, c1 = start(cluster, "s1 s2 s3 c1")
    enforce(cluster, s3)
    assert not refuses(c1)
    enforce(cluster, s2)
    assert refuses(c1)
    s2.leave()
    cluster.advance(5)
    assert refuses(c1)
    enforce(cluster, s3, is_enforced=False)
    assert not refuses(c1)
    enforce(cluster, s1)
    assert not refuses(c1)


@pytest.mark.parametrize("is_enforced", [True, False])
def test_last_result_outlasts_a_restart_without_servers(cluster, is_enforced):
    s1, c1 = start(cluster)
    enforce(cluster, s1)
    enforce(cluster, s1, is_enforced=is_enforced)
    s1.kill()
    c1.kill()
    c1.start()
    for _ in cluster.during(30, every_s=10):
        assert refuses(c1) is is_enforced


@pytest.mark.parametrize("datacenter", ["dc1", "dc9"])
def test_client_that_remembers_failed_servers_moves_to_a_cluster_without_any(cluster, datacenter):
    s1, c1 = start(cluster, leave_on_terminate=False)
    enforce(cluster, s1)
    s1.kill()
    cluster.advance(60)
    c1.stop()
    [c2] = cluster.add("c2", retry_join=[], datacenter=datacenter)
    c1.settings |= {"retry_join": [c2.ip], "datacenter": datacenter}
    c2.start()
    c1.start()
    cluster.advance(30)
    assert c2.members() == ["c1", "c2"]
    if datacenter == "dc1":
        error = c1.http("GET", "agent/doctor").text
        c1.stop()
        for name in re.search(r"delete (\S+), (\S+) and (\S+) from", error).groups():
            (c1.data_dir / name).unlink()
        c1.start()
        cluster.advance(5)
    assert c1.members() == ["c1", "c2"]


@pytest.mark.parametrize("content", [b"", b"1", b'"dc', b'"dc1"', b'"elsewhere"'])
def test_saved_result_applies_unless_it_is_from_another_datacenter(cluster, content):
    [c1] = cluster.start("c1")
    c1.stop()
    (c1.data_dir / "servers-deny").write_bytes(content)
    c1.start()
    assert refuses(c1) is (content != b'"elsewhere"')


def test_requests_that_wait_for_the_first_sync_are_refused(cluster):
    [s1] = start(cluster, "s1")
    enforce(cluster, s1)
    [c1] = cluster.add("c1", retry_interval="1s")
    cluster.isolate(c1)
    c1.start()
    waiting = [c1.begin(*request) for request in (REQUESTS[0], *REQUESTS[-4:-1])]
    cluster.advance(0.2)
    cluster.heal()
    assert all(is_refusal(request.wait()) for request in waiting)
    cluster.advance(5)
    assert (s1.get("query"), s1.get("catalog/node/ext")) == ([], None)


def test_client_without_servers_follows_only_its_first_peers(cluster):
    [c1], [c2] = cluster.add("c1", retry_join=[], acl=acl()), cluster.add("c2")
    c2.settings["retry_join"] = []
    c1.start()
    c2.start()
    cluster.advance(30)
    c2.put(f"agent/join/{c1.ip}")
    cluster.advance(1)
    assert refuses(c2)

    c1.settings |= {"acl": {}, "retry_join": [c2.ip]}
    c1.restart()
    cluster.wait_until(lambda: not refuses(c2))
    c1.settings["acl"] = acl()
    c1.restart()
    cluster.advance(30)
    assert c2.members() == ["c1", "c2"]
    assert not refuses(c2)
