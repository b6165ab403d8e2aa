"""docs/discovery/datacenters.md: routing policies leave a silent datacenter, and no other."""

import random
from itertools import product

import pytest

from tests.simulation import clients
from tests.simulation.kernel.network import network

pytestmark = pytest.mark.slow

REMOTE, LOCAL, BOTH = ("NOERROR", [80]), ("NOERROR", [81]), [80, 81]


def start(cluster, names, round_trip_s, **settings):
    """Start a cluster in which `web` prefers dc2 and fails over to dc1."""
    cluster.set_wan_round_trip(round_trip_s)
    cluster.start(names, **settings)
    c1, remote = cluster["c1"], {"Name": "web.service.dc2"}
    cluster["d1"].register("web", 80)
    c1.register("spare", 81)
    c1.put("routing/web", {"Targets": [remote], "Failover": ["spare"]})
    c1.put("routing/split", {"Targets": [remote, {"Name": "spare"}]})
    c1.put("routing/only", {"Targets": [remote]})
    cluster.wait_until(lambda: all(one.dns("web.service") == REMOTE for one in cluster.agents()))
    cluster.advance(random.uniform(5, 35))


def shares(agent):
    return sorted({port for _ in range(20) for port in agent.dns("split.service")[1]})


@pytest.mark.parametrize(("servers", "round_trip_s"), [("s1 t1", 0.08), ("s1 s2 s3 t1 t2 t3", 0.3)])
def test_policy_leaves_a_silent_datacenter_in_four_seconds(cluster, servers, round_trip_s):
    start(cluster, f"{servers} c1 d1", round_trip_s)
    c1, agents = cluster["c1"], cluster.agents()
    for outage_s in 5, 30:
        cluster.isolate(*agents)
        cut_at, read = cluster.now, c1.begin("GET", "catalog/service/web?dc=dc2")
        cluster.wait_until(
            lambda: all(one.dns("web.service") == LOCAL for one in agents), within_s=4
        )
        assert shares(c1) == [81]
        for _ in cluster.during(cut_at + outage_s - cluster.now):
            assert c1.dns("web.service") == LOCAL
            assert c1.dns("only.service") == c1.dns("web.service.dc2") == REMOTE
        cluster.heal()
        cluster.wait_until(
            lambda: all(one.dns("web.service") == REMOTE for one in agents), within_s=8
        )
        assert shares(c1) == BOTH
        assert read.wait().status == (200 if outage_s == 5 else 500)
        cluster.advance(12)


def assert_no_failover(cluster, seconds, names="c1 s1"):
    for _ in cluster.during(seconds, every_s=0.2):
        for name in names.split():
            assert cluster[name].dns("web.service") == REMOTE, name


@pytest.mark.long
@pytest.mark.parametrize("servers", ["s1 t1", "s1 s2 s3 t1 t2 t3"])
def test_spikes_and_packet_loss_cause_no_failover(cluster, servers):
    start(cluster, f"{servers} c1 d1", 0.3)
    for _ in range(3):
        cluster.stall_wan(1)
        assert_no_failover(cluster, 4.3)
    for near in cluster.servers():
        for far in cluster.servers("dc2"):
            cluster.lose_packets(near, far, 0.03)
    assert_no_failover(cluster, 60)


@pytest.mark.long
def test_faults_of_single_servers_cause_no_failover(cluster):
    start(cluster, "s1 s2 s3 t1 t2 t3 c1 d1", 0.3)
    for server in cluster.servers("dc2"):
        server.power_off()
        assert_no_failover(cluster, 12)
        server.start(wait=False)
        assert_no_failover(cluster, 12)
    for server in cluster.servers():
        server.stop()
        assert_no_failover(cluster, 2, "c1")
        server.start(wait=False)
        assert_no_failover(cluster, 8, "c1")
    cluster.wait_until(lambda: cluster["s1"].dns("web.service") == REMOTE)
    for server in cluster.servers():
        cluster.isolate(server, among=cluster.servers("dc2"))
        assert_no_failover(cluster, 20)
        cluster.heal()
        assert_no_failover(cluster, 8)


def test_restart_of_the_only_local_server_causes_no_failover(cluster):
    start(cluster, "s1 t1 c1 d1", 0.3)
    for end in cluster["s1"].stop, cluster["s1"].kill:
        end()
        assert_no_failover(cluster, 1, "c1")
        cluster["s1"].start(wait=False)
        assert_no_failover(cluster, 12, "c1")


@pytest.mark.parametrize("fault", ["spike", "packet loss", "remote server", "local server"])
def test_harmless_events_do_not_move_a_name_to_the_second_nearest(cluster, fault):
    cluster.set_wan_round_trip(0.3)
    cluster.set_wan_round_trip(0.15, between=("dc1", "dc2"))
    cluster.start("s1 s2 s3 t1 t2 t3 u1 c1 d1")
    c1, s2 = cluster["c1"], cluster["s2"]
    cluster["d1"].register("web", 80)
    cluster["u1"].register("web", 81)
    c1.put("routing/web", {"NearestN": 1})
    c1.post("query", {"Name": "web", "Service": {"Service": "web", "Failover": {"NearestN": 1}}})
    cluster.advance(5)

    def assert_stays(seconds):
        for _ in cluster.during(seconds, every_s=0.2):
            assert c1.dns("web.service") == c1.dns("web.query") == s2.dns("web.service") == REMOTE

    assert_stays(2)
    if fault == "spike":
        for _ in range(3):
            cluster.stall_wan(1)
            assert_stays(4.3)
    elif fault == "packet loss":
        for near, far in product(cluster.servers(), cluster.servers("dc2")):
            cluster.lose_packets(near, far, 0.03)
        assert_stays(60)
    else:
        for server in (
            cluster.servers("dc2") if fault == "remote server" else cluster.servers()[::2]
        ):
            server.power_off()
            assert_stays(12)
            server.start(wait=False)
            assert_stays(12)


def test_uncached_names_get_servfail_before_a_resolver_gives_up(cluster):
    start(cluster, "s1 s2 s3 t1 t2 t3 c1 d1", 0.3)
    cluster.isolate(*cluster.agents())
    for number in range(4):
        asked_at = cluster.now
        names = [f"new{number}.{kind}.dc2.consul" for kind in ("service", "node", "query")]
        queries = [clients.Query(cluster["c1"], name, "A") for name in names]
        assert [query.wait() for query in queries] == [("SERVFAIL", [])] * 3
        assert cluster.now - asked_at < 4.5


def test_datacenter_is_not_lost_while_its_last_host_serves_its_own_instances(cluster):
    s1, t1, t2, t3 = cluster.start("s1 t1 t2 t3")
    s1.register("spare", 1)
    t3.register("web", 2)
    s1.put("routing/web", {"Failover": ["web.service.dc2", "spare"]})
    s1.post("query", {"Name": "db", "Service": {"Service": "db", "Failover": {"NearestN": 1}}})
    cluster.advance(5)
    t1.power_off()
    t2.power_off()
    cluster.advance(15)
    cluster.wait_until(lambda: s1.dns("web.service")[1] == [2])
    for _ in cluster.during(20):
        assert s1.dns("db.service.dc2") == s1.dns("db.query") == ("SERVFAIL", [])
        assert s1.dns("web.service")[1] == [2]
    assert not [line for line in cluster.log.lines if "dc2 is not responding" in line]


def test_idle_agent_stops_polling_its_servers_about_a_retired_datacenter(cluster):
    def packets_in_a_minute():
        before = network.routed_count
        cluster.advance(60)
        return network.routed_count - before

    _, c1 = cluster.start("s1 c1", dns_config={"max_stale": "24h"})
    cluster.advance(30)
    idle_count = packets_in_a_minute()
    (t1,) = cluster.start("t1")
    t1.register("web", 80)
    cluster.wait_until(lambda: c1.dns("web.service.dc2") == REMOTE)
    cluster.advance(120)
    cluster.retire(t1)
    cluster.advance(150)
    assert packets_in_a_minute() < 1.1 * idle_count
