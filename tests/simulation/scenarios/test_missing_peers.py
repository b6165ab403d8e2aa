"""catalog-guarantees.md: what agents return and accept while servers or peers are missing."""

import pytest

from tests.simulation.clients import NXDOMAIN, SERVFAIL
from tests.simulation.cluster import GOSSIP
from tests.simulation.model.records import KINDS

shared_kinds = pytest.mark.parametrize(
    "kind", [KINDS[name] for name in ("external", "query", "policy")], ids=str
)


@pytest.mark.slow
@shared_kinds
def test_clients_that_start_before_the_servers_do_not_deny_a_record(cluster, kind):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    c2.register("web", 80, Check=None)
    assert kind.write(s1, "a", 80).status == 200
    cluster.advance(3)

    for node in (s1, c1, c2):
        node.power_off()
    c1.start()
    c2.start()

    for _ in cluster.during(15):
        assert c1.dns(f"{kind}-a.{kind.dns_suffix}") in (("NOERROR", [80]), SERVFAIL)


@pytest.mark.slow
@shared_kinds
def test_record_that_was_deleted_without_servers_stays_deleted(cluster, kind):
    s1, c1 = cluster.start("s1 c1")
    kind.write(s1, "a", 80)
    cluster.wait_until(lambda: kind.read(c1, "a"))

    s1.power_off()
    assert kind.delete(c1, "a").status == 200
    c1.kill()
    s1.start()
    c1.start()
    cluster.advance(10)

    assert [kind.read(s1, "a"), kind.read(c1, "a")] == [None, None]


def test_agent_that_restarts_without_peers_returns_errors_until_force_leave(cluster):
    c1, c2 = cluster.start("c1 c2")
    c1.register("web", 80, Check=None)
    cluster.advance(5)
    c1.kill()
    c2.kill()
    c1.start()

    cluster.wait_until(lambda: c1.dns("web.service") == ("NOERROR", [80]))
    assert c1.get("health/service/web")
    unknown = ("health/service/db", "catalog/node/c2", "catalog/node-services/c2?pretty")
    for path in (*unknown, "query", "query/db/execute"):
        assert c1.http("GET", path).status == 500, path
    for name in ("db.service", "c2.node", "db.query"):
        assert c1.dns(name, "A") == SERVFAIL, name
    assert "svcmesh force-leave" in c1.http("GET", "agent/doctor").text

    c1.put("agent/force-leave/c2")
    assert c1.get("health/service/db") == []
    assert c1.dns("db.service") == NXDOMAIN


@pytest.mark.slow
@pytest.mark.parametrize("when", ["before the failure", "after the failure", "after a restart"])
@pytest.mark.parametrize(("other", "flag"), [("s1", ""), ("s1", "?prune"), ("c2", "")])
def test_force_leave_of_the_last_peer_lasts_until_another_appears(cluster, other, flag, when):
    cluster.start(f"{other} c1")
    c1, peer = cluster["c1"], cluster[other]
    c1.settings["retry_join"] = [peer.ip]
    peer.register("db", 80, Check=None)
    cluster.advance(5)
    peer.power_off()
    if when == "after a restart":
        c1.restart()
    cluster.advance(0 if when == "before the failure" else 30)
    c1.put(f"agent/force-leave/{other}{flag}")
    cluster.advance(30)
    for stop in c1.stop, c1.kill:
        stop()
        c1.start()
        cluster.advance(25)
        assert (c1.get("catalog/services"), c1.dns("db.service")) == ({}, NXDOMAIN)

    peer.start()
    cluster.wait_until(lambda: c1.dns("db.service").values == [80])
    cluster.advance(3)
    peer.leave()
    cluster.advance(3)
    c1.restart()
    cluster.advance(25)
    assert c1.dns("db.service") == SERVFAIL


@pytest.mark.slow
def test_last_agent_of_a_planned_shutdown_still_expects_the_others(cluster):
    c1, c2, c3 = cluster.start("c1 c2 c3")
    c1.settings["retry_join"] = [c2.ip]
    c2.register("db", 80, Check=None)
    c3.power_off()
    cluster.advance(30)
    c1.put("agent/force-leave/c3")
    for node in c2, c1:
        cluster.advance(3)
        node.stop()
    cluster.isolate(c1)
    c2.start()
    c1.start()
    cluster.advance(25)
    assert c1.dns("db.service") == SERVFAIL


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["power cut while leaving", "pruned after leaving"])
def test_last_peer_that_leaves_by_itself_is_expected_back(cluster, ending):
    c1, c2 = cluster.start("c1 c2")
    c1.settings["retry_join"] = [c2.ip]
    cluster.advance(3)
    if ending == "power cut while leaving":
        c2.begin("PUT", "agent/leave")
        cluster.advance(0.2)
        c2.power_off()
    else:
        c2.leave()
        cluster.advance(3)
        c1.put("agent/force-leave/c2?prune")
    cluster.advance(30)
    c1.restart()
    cluster.advance(25)
    assert c1.dns("db.service") == SERVFAIL


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("repair", ["heal", "force-leave"])
def test_doctor_names_the_clients_that_a_sole_server_cannot_reach(cluster, restarts, repair):
    s1, _ = cluster.start("s1 c1")
    cluster.advance(5)
    if restarts:
        s1.stop()
    cluster.isolate(s1, traffic=GOSSIP)
    if restarts:
        s1.start()
    cluster.wait_until(lambda: "it is the leader" in str(s1.doctor()))
    assert "(c1)" in str(s1.get("agent/doctor"))

    if repair == "heal":
        cluster.heal()
    else:
        s1.put("agent/force-leave/c1")
    cluster.wait_until(lambda: s1.doctor() == [], within_s=120)


@pytest.mark.slow
def test_doctor_is_quiet_on_a_sole_server_whose_clients_have_left(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.leave()
    cluster.advance(30)
    assert s1.doctor() == []
    s1.restart()
    cluster.advance(30)
    assert s1.doctor() == []


def test_leader_without_peers_is_not_alone(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.register("web", 80)
    cluster.wait_until(lambda: s1.get("health/service/web?passing"))

    c1.pause()

    cluster.wait_until(lambda: s1.get("health/service/web?passing") == [])


def test_client_without_peers_is_alone_until_force_leave(cluster):
    s1, c1 = cluster.start("s1 c1")
    s1.register("web", 80)
    path = "health/service/web?passing"
    cluster.wait_until(lambda: c1.get(path))

    s1.pause()
    cluster.wait_until(lambda: not c1.http("GET", path).json)
    assert "lost contact with all other agents" in c1.http("GET", path).text

    c1.put("agent/force-leave/s1")
    cluster.wait_until(lambda: c1.http("GET", path).json == [])


def test_blocking_query_returns_a_change_after_its_agent_was_replaced(cluster):
    s1, c1 = cluster.start("s1 c1")
    for port in range(80, 85):
        s1.register("web", port, ID=f"web-{port}")
        cluster.advance(0.2)
    index = c1.http("GET", "health/service/web").index

    c1.stop()
    c1.wipe()
    s1.put("agent/service/deregister/web-80")
    c1.start()
    for port in range(1, 16):
        s1.register("other", port)
        cluster.advance(0.2)

    response = c1.begin("GET", f"health/service/web?index={index}&wait=5m").wait(5)
    assert response.status == 200
    assert len(response.json) == 4
