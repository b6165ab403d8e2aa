"""Confirmed writes, `?consistent` reads, locks and `CreateIndex`, with and without a leader."""

from unittest.mock import patch

import pytest

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.replica.repair.anti_entropy import AntiEntropy
from tests.simulation.cluster import GOSSIP, RPC
from tests.simulation.kernel.network import UDP, network
from tests.simulation.ordering.steps import Steps, create_indexes
from tests.simulation.ordering.traffic import is_confirmed
from tests.simulation.scenarios.confirmed_reads import READ, timed

slow = pytest.mark.slow


def register(cluster, node, name):
    return timed(cluster, node, "PUT", "agent/service/register", {"Name": name})


def test_every_write_is_confirmed_and_seen_although_datagrams_are_lost(cluster):
    _, c1, c2 = cluster.start("s1 c1 c2")
    cluster.isolate(c1, traffic=UDP)
    cluster.isolate(c2, traffic=UDP)
    external = {"Node": "e1", "Address": "192.0.2.1", "Check": {"Name": "up"}}
    for path, body in [
        ("agent/service/register", {"Name": "web", "Check": {"TTL": "1h"}}),
        ("agent/check/pass/service:web", None),
        ("agent/check/update/service:web", {"Status": "warning"}),
        ("agent/check/register", {"Name": "disk", "TTL": "1h"}),
        ("agent/check/deregister/disk", None),
        ("agent/service/maintenance/web?enable=true", None),
        ("agent/maintenance?enable=true", None),
        ("node/maintenance/c1?enable=false", None),
        ("agent/service/deregister/web", None),
        ("catalog/register", external),
    ]:
        assert is_confirmed(c1.http("PUT", path, body)), path
        read = c2.http("GET", "health/state/any?consistent")
        assert read.headers["x-consul-effective-consistency"] == "consistent"
        seen, written = (
            [(one["Node"], one["CheckID"], one["Status"]) for one in checks]
            for checks in (read.json, c1.get("health/state/any"))
        )
        assert seen == written, path


@pytest.mark.parametrize("way", ["acquire", "sequence", "txn"])
def test_plain_read_after_an_acquisition_sees_an_earlier_registration(cluster, way):
    _, c1, c2 = cluster.start("s1 c1 c2")
    session = c2.put("session/create")["ID"]
    cluster.advance(5)
    cluster.drop(c1, c2, UDP)
    c1.register("web", 80)
    assert c2.dns("web.service").values == []
    if way == "txn":
        c2.put("txn", [{"KV": {"Verb": "lock", "Key": "lock", "Session": session}}])
    else:
        c2.put(f"kv/lock?acquire={session}{'&sequence' if way == 'sequence' else ''}")
    assert c2.dns("web.service").values == [80]


def test_acquisition_succeeds_although_its_exchange_fails(cluster):
    s1, c1 = cluster.start("s1 c1")
    session = c1.put("session/create")["ID"]
    cluster.cut(s1, c1, GOSSIP)
    s1.register("web", 80)
    response = c1.http("PUT", f"kv/lock?acquire={session}")
    assert (response.json, is_confirmed(response)) == (True, False)


@pytest.mark.parametrize("fault", ["pause", "kill", pytest.param("power_off", marks=slow)])
def test_lost_server_delays_one_request_and_is_used_again_once_it_is_back(cluster, fault):
    s1, c1 = cluster.start("s1 c1")
    assert register(cluster, c1, "web") == timed(cluster, c1, "GET", READ) == (True, 0)
    getattr(s1, fault)()
    assert register(cluster, c1, "db") == (False, 1)
    assert register(cluster, c1, "api") == timed(cluster, c1, "GET", READ) == (False, 0)
    s1.resume() if fault == "pause" else s1.start()
    cluster.advance(5)
    assert timed(cluster, c1, "GET", READ) == register(cluster, c1, "queue") == (True, 0)


def test_plain_reads_and_unchanged_heartbeats_ask_no_server(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.register("web", 80)
    s1.pause()
    assert timed(cluster, c1, "PUT", "agent/check/pass/service:web?note=new")[1] == 0
    assert timed(cluster, c1, "GET", "health/service/web")[1] == 0
    assert timed(cluster, c1, "PUT", "agent/check/fail/service:web") == (False, 1)


def test_registration_and_acquisition_each_add_one_round_trip(cluster):
    _, c1 = cluster.start("s1 c1")
    register(cluster, c1, "web")
    session = c1.put("session/create")["ID"]
    delay_s = network.delay_s
    network.delay_s = lambda source, target: delay_s(source, target) if source is target else 0.05
    assert register(cluster, c1, "db") == timed(cluster, c1, "PUT", "kv/key") == (True, 0.1)
    assert timed(cluster, c1, "PUT", f"kv/lock?acquire={session}") == (True, 0.2)


def test_blocking_consistent_query_syncs_only_at_its_start(cluster):
    s1, c1 = cluster.start("s1 c1")
    blocked = c1.begin("GET", f"{READ}&index={c1.http('GET', READ).index}")
    cluster.advance(1)
    s1.pause()
    c1.begin("PUT", "agent/service/register", {"Name": "web"})
    response = blocked.wait(0.1)
    assert (len(response.json), is_confirmed(response)) == (1, True)


@slow
def test_hung_follower_delays_no_write_of_a_node(cluster):
    _, s2, _, c1 = cluster.start("s1 s2 s3 c1")
    cluster.advance(2)
    s2.pause()
    assert register(cluster, c1, "web") == timed(cluster, c1, "GET", READ) == (True, 0)


@slow
def test_new_leader_has_a_write_that_reached_only_the_previous_one(cluster):
    s1, s2, s3, c1 = cluster.start("s1 s2 s3 c1")
    target = s2.get("agent/self")["Config"]["NodeID"]
    cluster.isolate(c1, among=[s2, s3])
    assert register(cluster, c1, "web")[0]
    s1.post(f"operator/raft/transfer-leader?id={target}")
    response = s3.http("GET", READ)
    assert (len(response.json), is_confirmed(response)) == (1, True)


@slow
def test_deposed_leader_serves_no_consistent_read(cluster):
    s1, s2, s3 = cluster.start("s1 s2 s3")
    cluster.isolate(s1, traffic=RPC)
    for _ in cluster.during(3, every_s=0.05):
        if any(node.get("status/leader") == f"{node.ip}:{RPC}" for node in (s2, s3)):
            assert not is_confirmed(s1.http("GET", READ))
    assert s2.get("status/leader") not in ("", f"{s1.ip}:{RPC}")


def test_consistent_read_learns_of_a_writer_that_gossip_has_not_reported(cluster):
    s1, c1 = cluster.start("s1 c1")
    (c2,) = cluster.add("c2")
    cluster.isolate(c1, traffic=UDP)
    c2.start()
    cluster.wait_until(lambda: is_confirmed(c2.http("GET", READ)), within_s=2)
    assert register(cluster, c2, "web")[0]
    assert c1.members() == ["c1", "s1"]
    assert len(s1.get(READ)) == 1
    response = c1.http("GET", READ)
    assert (len(response.json), is_confirmed(response)) == (1, True)


@slow
def test_raised_number_is_kept_although_the_exchange_times_out(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    cluster.advance(5)
    for node in (s1, c1):
        cluster.drop(node, c2, UDP)
    with patch.object(Catalog, "request_records"), patch.object(AntiEntropy, "handle_summaries"):
        c1.register("web", 80)
        assert create_indexes(c2, "web") == {}
        assert not register(cluster, c2, "web")[0]
    cluster.advance(0.1)
    assert create_indexes(s1, "web") == {"c1": 2, "c2": 3}


@slow
def test_writes_on_the_minority_side_are_marked_although_a_server_has_them(cluster):
    s1, _, s3, c1, c2 = cluster.start("s1 s2 s3 c1 c2")
    external = {"Node": "e1", "Address": "192.0.2.1"}

    def confirmations(node):
        return {
            timed(cluster, node, "PUT", path, body)[0]
            for path, body in [
                ("catalog/register", external | {"Service": {"Service": "db"}}),
                ("node/deregister/e1?service=db", None),
                ("txn", [{"Node": {"Verb": "set", "Node": external}}]),
                ("catalog/deregister", {"Node": "e1"}),
                ("catalog/deregister", {"Node": "unknown"}),
                ("node/maintenance/c2?enable=true", None),
                ("node/maintenance/c2?enable=false", None),
            ]
        }

    cluster.advance(5)
    assert [confirmations(node) for node in (s1, s3, c1)] == [{True}] * 3
    cluster.isolate(s3, c1, c2)
    cluster.advance(45)
    assert [confirmations(node) for node in (s3, c1)] == [{False}] * 2


def test_leader_raises_the_number_of_an_instance_whose_agent_missed_an_older_one(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    cluster.advance(5)
    cluster.drop(c1, c2, UDP)
    c1.register("Web", 80)
    assert create_indexes(c2, "web") == {}
    c2.register("web", 81)
    assert create_indexes(c2, "web") == create_indexes(s1, "web") == {"c1": 2, "c2": 3}
    c2.kill()
    c2.start()
    assert create_indexes(c2, "web") == {"c1": 2, "c2": 3}
    assert "redefined" not in s1.http("GET", "agent/changes").text.lower()


@slow
def test_leader_confirms_the_instance_of_a_host_whose_join_it_has_missed(cluster):
    with patch("svcmesh.cluster.lan.member_sync.sync.INTERVAL_S", 600):
        s1, *clients = cluster.start("s1 c1 c2 c3")
        (new,) = cluster.add("c4", retry_join=[clients[0].ip])
        for client in *clients, new:
            cluster.drop(client, s1, UDP)
        new.start()
        cluster.advance(4)
        cluster.heal()

        is_write_confirmed, _ = register(cluster, new, "web")
        assert is_write_confirmed
        assert [*create_indexes(s1, "web")] == ["c4"]


@slow
def test_numbers_survive_a_power_cycle_but_not_a_deregistration(cluster):
    nodes = s1, c1 = cluster.start("s1 c1", services=[{"name": "configured"}])
    c1.register("web", 80)
    s1.register("web", 80)
    cluster.advance(2)
    before = [create_indexes(s1, name) for name in ("web", "configured")]
    assert [len(set(numbers.values())) for numbers in before] == [2, 2]
    for node in nodes:
        node.power_off()
    cluster.launch(nodes)
    c1.register("web", 81)
    assert [create_indexes(c1, name) for name in ("web", "configured")] == before
    c1.put("agent/service/deregister/web")
    c1.register("web", 80)
    assert create_indexes(s1, "web")["c1"] > before[0]["s1"]


@slow
def test_instances_that_register_without_a_leader_keep_their_numbers(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    s1.kill()
    for node in (c2, c1):
        node.register("web", 80)
        cluster.advance(0.1)
    s1.start()
    cluster.advance(10)
    c2.register("web", 81)
    assert create_indexes(s1, "web") == {"c2": 2, "c1": 3}


@slow
def test_instance_from_before_the_first_join_becomes_the_youngest_even_after_a_restart(cluster):
    (s1,) = cluster.start("s1", services=[{"name": "web"}])
    (c1,) = cluster.add("c1", retry_join=[])
    cluster.advance(2)
    c1.start()
    c1.register("web", 80)
    c1.restart()
    c1.put(f"agent/join/{s1.ip}")
    cluster.advance(2)
    assert create_indexes(c1, "web") == create_indexes(s1, "web") == {"s1": 2, "c1": 3}


@pytest.mark.parametrize("has_server", [True, pytest.param(False, marks=slow)])
def test_new_hosts_instance_is_in_dns_and_the_youngest_before_its_number_is_final(
    cluster, has_server
):
    s1, c1 = cluster.start("s1 c1")
    for name in ("db", "api", "web"):
        c1.register(name, 80)
    if not has_server:
        s1.kill()
    services = [{"name": name, "port": 81} for name in ("web", *(f"x{n}" for n in range(9)))]
    (c2,) = cluster.add("c2", retry_join=[c1.ip], services=services)
    with patch.object(Catalog, "_report_cluster_status"):
        c2.start()
        cluster.wait_until(lambda: 81 in c1.dns("web.service").values, within_s=1)
        assert create_indexes(c1, "web") == {"c1": 4, "c2": 2**31 - 1}
        c1.register("x8", 80)
        assert create_indexes(c1, "x8")["c1"] == 5
    c2.kill()
    c2.start()
    cluster.wait_until(lambda: create_indexes(c1, "web") == {"c1": 4, "c2": 5})
    assert create_indexes(c1, "x8") == create_indexes(c2, "x8") == {"c1": 5, "c2": 11}
    assert "redefined" not in c1.http("GET", "agent/changes").text.lower()


@slow
def test_hosts_that_register_at_once_before_their_first_sync_have_at_most_one_oldest(cluster):
    with patch.object(Catalog, "_report_cluster_status"):
        steps = Steps(cluster, "s1 c1 c2 c3", has_tree=False)
        for spread_ms in (0, 0, 1, 1, 2, 3):
            steps.race(spread_ms)
    assert steps.violations == {}


@slow
def test_number_becomes_final_if_the_agent_syncs_while_it_is_being_saved(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.register("web", 80)
    s1.leave()
    (c2,) = cluster.add("c2", retry_join=[])
    c2.start()
    c2.sync_s = 2
    registration = c2.begin("PUT", "agent/service/register", {"Name": "web"})
    cluster.advance(0.1)
    c1.put(f"agent/join/{c2.ip}")
    assert registration.wait().status == 200
    cluster.advance(1)
    assert create_indexes(c1, "web") == {"c1": 2, "c2": 3}


def test_consistent_transaction_reads_no_stale_key_without_a_leader(cluster):
    s1, s2 = cluster.start("s1 s2")
    s1.put("kv/color", "red")
    s2.kill()
    cluster.advance(5)
    node, key = {"Verb": "get", "Node": {"Node": "s1"}}, {"Verb": "get", "Key": "color"}
    assert timed(cluster, s1, "PUT", "txn?consistent", [{"Node": node}])[0] is False
    response = s1.http("PUT", "txn?consistent", [{"Node": node}, {"KV": key}])
    assert (response.status, b"No cluster leader" in response.body) == (500, True)


@pytest.mark.slow
def test_transaction_that_only_reads_the_catalog_does_not_wait_for_a_hung_server(cluster):
    s1, c1 = cluster.start("s1 c1")
    s1.pause()
    get_node = {"Node": {"Verb": "get", "Node": {"Node": "s1"}}}
    assert timed(cluster, c1, "PUT", "txn?stale", [get_node]) == (True, 0)
