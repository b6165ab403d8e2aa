"""datacenters.md and acl.md: requests, failover and replication between datacenters."""

import errno
from uuid import uuid4

import pytest

from tests.simulation.clients import NXDOMAIN, SERVFAIL
from tests.simulation.node import FAILED
from tests.simulation.scenarios.acl_tokens import create_token, statuses


@pytest.mark.slow
@pytest.mark.parametrize("name", ["s1", "s2", "s3"])
def test_remote_requests_avoid_a_server_that_has_lost_its_lan(cluster, name):
    *_, c1, t1 = cluster.start("s1 s2 s3 c1 t1")
    c1.register("web", 80)

    cluster.isolate(cluster[name], among=cluster.agents("dc1"))
    cluster.advance(70)

    assert t1.dns("web.service.dc1") == ("NOERROR", [80])
    assert t1.put("kv/color?dc=dc1", "green")


@pytest.mark.slow
def test_no_remote_read_fails_while_a_server_is_killed_and_restarted(cluster):
    _, c1, t1, t2, d1 = cluster.start("s1 c1 t1 t2 d1")
    d1.register("web", 80)
    cluster.advance(1)

    reads = []
    for event in (t1.kill, t1.start, t2.kill, t2.start):
        event()
        for _ in cluster.during(3, every_s=0.03):
            reads += [c1.begin("GET", "health/service/web?dc=dc2")]

    assert [response for read in reads if not (response := read.wait()).json] == []


@pytest.mark.slow
def test_new_server_knows_a_datacenter_that_is_down_until_it_is_removed(cluster):
    s1, t1 = cluster.start("s1 t1")
    t1.kill()
    cluster.wait_until(lambda: s1.members(FAILED, wan=True))
    [s2] = cluster.add("s2", bootstrap_expect=0, retry_join_wan=[])
    s2.start()

    def error(datacenter):
        return s2.http("GET", f"health/service/web?dc={datacenter}").text

    assert "No path" not in error("dc2")
    cluster.wait_until(lambda: "No path" in error("dc9"))
    assert "no server currently reachable" in error("dc2")
    s1.put("agent/force-leave/t1.dc2?wan=1")
    cluster.wait_until(lambda: "No path" in error("dc2"))


@pytest.mark.slow
def test_prepared_query_fails_over_and_back(cluster):
    s1, c1, t1 = cluster.start("s1 c1 t1")
    s1.register("web", 81)
    t1.register("web", 82)
    c1.post("query", {"Name": "web", "Service": {"Service": "web", "Failover": {"NearestN": 1}}})

    for status, datacenter, port in (("pass", "dc1", 81), ("fail", "dc2", 82), ("pass", "dc1", 81)):
        s1.put(f"agent/check/{status}/service:web")
        cluster.advance(3)
        assert c1.dns("web.query") == ("NOERROR", [port])
        assert {node.get("query/web/execute")["Datacenter"] for node in (s1, c1)} == {datacenter}


@pytest.mark.slow
def test_global_token_is_valid_and_revoked_in_both_datacenters(cluster):
    s1, t1, d1 = cluster.start("s1 t1 d1", secure=True)

    token = create_token(d1)
    cluster.wait_until(lambda: statuses(token, s1, t1, d1) == {200}, within_s=5)
    assert statuses(token, d1, path="catalog/nodes?dc=dc1") == {200}

    s1.delete(f"acl/token/{token['AccessorID']}")
    cluster.wait_until(lambda: statuses(token, s1, t1, d1) == {403}, within_s=5)
    assert statuses(token, d1, path="catalog/nodes?dc=dc1") == {403}


@pytest.mark.slow
def test_global_write_may_name_the_secondary_datacenter(cluster):
    s1, t1, d1 = cluster.start("s1 t1 d1", secure=True)

    for node in (s1, t1, d1):
        for name in ("dc", "datacenter"):
            policy = node.put(f"acl/policy?{name}=dc2", {"Name": f"{name}-from-{node}"})
            assert s1.get(f"acl/policy/{policy['ID']}")


@pytest.mark.slow
def test_restore_in_the_secondary_does_not_undo_changes_in_the_primary(cluster):
    s1, t1 = cluster.start("s1 t1", secure=True)
    intention = "connect/intentions/exact?source=web&destination=db"

    def replicated():
        cluster.advance(5)
        return t1.get(intention)["Action"], statuses(token, t1)

    token = create_token(s1)
    s1.put(intention, {"Action": "allow"})
    assert replicated() == ("allow", {200})
    snapshot = t1.http("GET", "snapshot").body
    s1.put(intention, {"Action": "deny"})
    s1.delete(f"acl/token/{token['AccessorID']}")
    assert replicated() == ("deny", {403})

    t1.put("snapshot", snapshot)
    assert replicated() == ("deny", {403})


@pytest.mark.slow
def test_only_global_writes_fail_while_the_primary_datacenter_is_down(cluster):
    s1, t1, d1 = cluster.start("s1 t1 d1", secure=True)
    token = create_token(s1)
    cluster.advance(5)

    s1.kill()
    cluster.advance(1)

    assert statuses(token, t1, d1) == {200}
    assert statuses({"SecretID": str(uuid4())}, d1) == {403}
    assert statuses(create_token(d1, Local=True), d1) == {200}
    refused = d1.http("PUT", "acl/token", {})
    assert refused.status == 500
    assert "dc1" in refused.text


@pytest.mark.slow
@pytest.mark.parametrize("secure", [False, True])
def test_doctor_reports_a_remote_datacenter_without_a_leader(cluster, secure):
    s1, c1, t1 = cluster.start("s1 c1 t1", secure=secure)

    t1.disk_error = errno.EROFS
    assert c1.http("PUT", "kv/color?dc=dc2", "green").status == 500
    cluster.wait_until(lambda: all("dc2: has no leader" in one.doctor() for one in (s1, c1)))

    t1.disk_error = 0
    cluster.wait_until(lambda: s1.doctor() == c1.doctor() == [])


@pytest.mark.slow
def test_failover_is_blamed_on_a_remote_datacenter_only_if_it_is_unreachable(cluster):
    s1, t1, t2 = cluster.start("s1 t1 t2")
    s1.register("spare", 80)
    s1.put("routing/web", {"Targets": [{"Name": "web.service.dc2"}], "Failover": ["spare"]})

    def causes():
        return {one["Name"]: bool(one["Under"]) for one in s1.get("agent/doctor")["Details"]}

    t2.kill()
    cluster.wait_until(lambda: causes() == {"dc2": False, "web": False})

    t1.kill()
    cluster.wait_until(lambda: causes() == {"dc2": False, "web": True})


@pytest.mark.slow
@pytest.mark.parametrize("event", ["restart", "reaping"])
def test_lost_datacenter_is_reported_on_every_agent_until_it_is_removed(cluster, event):
    s1, c1, t1 = cluster.start("s1 c1 t1", reconnect_timeout_wan="1m")
    t1.power_off()
    if event == "restart":
        s1.restart()
    cluster.advance(200)

    assert s1.members(FAILED, wan=True) == []
    for node in (s1, c1):
        assert node.dns("web.service.dc2") == SERVFAIL
        assert "dc2: does not answer" in node.doctor()
        assert "t1.dc2" in node.http("GET", "agent/doctor").text

    s1.settings["retry_join_wan"] = []
    s1.reload()
    s1.put("agent/force-leave/t1.dc2?wan=1")
    cluster.wait_until(lambda: c1.dns("web.service.dc2") == NXDOMAIN)
    cluster.wait_until(lambda: s1.doctor() == c1.doctor() == [])


@pytest.mark.slow
def test_datacenter_that_has_left_is_not_reported_after_it_is_reaped(cluster):
    s1, t1 = cluster.start("s1 t1")
    t1.leave()
    cluster.advance(10)
    cluster.skip(hours=26)

    assert [member["Name"] for member in s1.get("agent/members?wan=1")] == ["s1.dc1"]
    assert s1.get("catalog/datacenters") == ["dc1"]


@pytest.mark.slow
def test_datacenter_stays_listed_while_one_of_its_servers_has_not_left(cluster):
    s1, t1, t2 = cluster.start("s1 t1 t2", reconnect_timeout_wan="1m")
    t2.power_off()
    cluster.advance(200)
    t1.leave()
    cluster.advance(10)
    assert s1.get("catalog/datacenters") == ["dc1", "dc2"]

    s1.put("agent/force-leave/t2.dc2?wan=1")
    assert s1.get("catalog/datacenters") == ["dc1"]


@pytest.mark.parametrize("secure", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_remote_lookup_waits_for_an_agent_that_has_just_started(cluster, secure):
    s1, c1, t1 = cluster.start("s1 c1 t1", secure=secure)
    t1.register("web", 80, Check=None)
    for node in c1, s1:
        node.restart()
        assert node.dns("web.service.dc2") == ("NOERROR", [80])


@pytest.mark.slow
@pytest.mark.parametrize("restarted", ["t1 t2 t3 t1 t2 t3", "s1 s2 s3 s1 s2 s3"])
def test_remote_blocking_query_outlasts_rolling_restarts(cluster, restarted):
    cluster.start("s1 s2 s3 c1 t1" if restarted.startswith("s") else "s1 c1 t1 t2 t3")
    c1 = cluster["c1"]
    c1.put("kv/color?dc=dc2", "blue")
    index = c1.get("kv/color?dc=dc2")[0]["ModifyIndex"]
    query = c1.begin("GET", f"kv/color?dc=dc2&index={index}&wait=5m")

    for name in restarted.split():
        cluster.advance(7)
        cluster[name].restart()
    assert not query.is_done(), query.wait()
    cluster.advance(5)
    c1.put("kv/color?dc=dc2", "green")

    assert query.wait().json[0]["ModifyIndex"] > index


@pytest.mark.slow
def test_replication_does_not_fail_while_the_primary_servers_restart(cluster):
    *servers, _ = cluster.start("s1 s2 s3 t1", secure=True)
    # A query that is sent again after more than ten seconds has less time left than its wait.
    cluster.advance(10)
    before = len(cluster.log.lines)

    for server in servers:
        server.restart()
        cluster.advance(3)
    cluster.advance(70)

    assert [line for line in cluster.log.lines[before:] if "replication from" in line] == []


@pytest.mark.slow
def test_leaving_server_does_not_cancel_the_queries_that_another_took_over(cluster):
    s1, _, *clients, t1 = cluster.start("s1 s2 c1 c2 c3 c4 c5 c6 t1")
    t1.put("kv/color", "blue")
    index = t1.get("kv/color")[0]["ModifyIndex"]
    path = f"kv/color?dc=dc2&index={index}&wait=60s"
    queries = [client.begin("GET", path) for client in clients]
    cluster.advance(5)

    s1.leave()
    t1.put("kv/color", "green")
    cluster.advance(2)

    assert [query.is_done() and query.wait().status for query in queries] == [200] * len(clients)


@pytest.mark.slow
def test_dns_lookup_by_node_id_follows_changes_in_both_datacenters(cluster):
    s1, t1 = cluster.start("s1 t1")
    node_id = str(uuid4())

    def answers():
        return [agent.dns(f"{node_id}.node.dc2", "A") for agent in (s1, t1)]

    for address in ("192.0.2.1", "192.0.2.2"):
        t1.put("catalog/register", {"ID": node_id, "Node": "old host", "Address": address})
        cluster.advance(2)
        assert answers() == [("NOERROR", [address])] * 2

    t1.put("catalog/deregister", {"Node": "old host"})
    cluster.advance(2)
    assert answers() == [NXDOMAIN] * 2


@pytest.mark.slow
def test_replication_status_has_the_error_message_until_replication_recovers(cluster):
    _, t1 = cluster.start("s1 t1", secure=True)
    secret = t1.settings["acl"]["tokens"]["replication"]

    def message():
        return t1.http("GET", "acl/replication").json["LastErrorMessage"]

    t1.put("agent/token/replication", {"Token": str(uuid4())})
    cluster.wait_until(lambda: "ACL not found" in message())

    t1.put("agent/token/replication", {"Token": secret})
    cluster.wait_until(lambda: message() == "")


def test_force_leave_in_the_wan_pool_explains_a_short_name_and_a_live_server(cluster):
    s1, _ = cluster.start("s1 t1")
    assert "NODE.DATACENTER" in s1.http("PUT", "agent/force-leave/t1?wan=1").text
    response = s1.http("PUT", "agent/force-leave/t1.dc2?wan=1")
    assert (response.status, "no effect" in response.headers["x-svcmesh-note"]) == (200, True)


@pytest.mark.slow
def test_doctor_names_a_former_server_name_that_keeps_a_retired_datacenter_listed(cluster):
    s1, c1, t1 = cluster.start("s1 c1 t1")
    t1.kill()
    t1.settings["node_name"] = "renamed"
    t1.start()
    cluster.wait_until(lambda: s1.members(wan=True) == ["renamed.dc2", "s1.dc1"], within_s=300)
    t1.leave()
    cluster.wait_until(lambda: "WAN pool: t1.dc2." in str(c1.get("agent/doctor")["Details"]))
    s1.put("agent/force-leave/t1.dc2?wan")
    cluster.wait_until(lambda: c1.dns("web.service.dc2") == NXDOMAIN)
