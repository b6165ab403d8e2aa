"""docs/operate/cluster-operations.md: which servers are Raft members, and which one leads."""

import pytest

from tests.simulation.cluster import GOSSIP
from tests.simulation.node import FAILED


@pytest.mark.slow
def test_dead_server_stays_a_reported_voter_until_it_is_removed(cluster):
    s1, s2, s3, c1 = cluster.start("s1 s2 s3 c1", reconnect_timeout="3s")
    s3.power_off()
    cluster.advance(45)
    s1.restart()
    cluster.advance(15)

    assert s2.members(FAILED) == []
    assert s2.voters() == ["s1", "s2", "s3"]
    assert f"{s3.ip}:8300" in c1.get("status/peers")
    assert any("has missing servers" in problem for problem in c1.doctor())

    c1.delete(f"operator/raft/peer?address={s3.ip}:8300")
    cluster.wait_until(lambda: c1.doctor() == [])


@pytest.mark.slow
def test_pruned_server_is_removed_from_raft(cluster):
    s1, s2, s3 = cluster.start("s1 s2 s3")
    s3.kill()
    cluster.wait_until(lambda: s1.members(FAILED) == s2.members(FAILED) == ["s3"])

    s2.put("agent/force-leave/s3?prune")

    cluster.wait_until(lambda: s1.voters() == ["s1", "s2"])


def test_client_without_servers_does_not_report_an_empty_list_of_peers(cluster):
    s1, c1 = cluster.start("s1 c1")
    s1.kill()
    assert c1.http("GET", "status/peers").status == 500
    c1.restart()
    assert c1.http("GET", "status/peers").status == 500


@pytest.mark.slow
def test_leader_without_gossip_hands_over_and_no_write_or_session_is_lost(cluster):
    s1, s2, _, c1 = cluster.start("s1 s2 s3 c1", secure=True)
    session = c1.put("session/create")["ID"]

    cluster.isolate(s1, traffic=GOSSIP)
    cluster.advance(12)

    for _ in cluster.during(50, every_s=10):
        assert all(node.put("kv/color", "green") for node in (s1, s2, c1))
    assert cluster.leader() is not s1
    assert c1.get(f"session/info/{session}")


@pytest.mark.parametrize(
    ("name", "target", "message"),
    [
        ("s1", "10.1.0.1:8302", "is in the WAN pool"),
        ("c1", "10.1.0.1:8302", "pool: by default, `join` needs port 8301"),
        ("s1", "10.2.0.1:8301?wan=1", "pool: by default, `join` needs port 8301"),
        ("s1", "10.2.0.1", "run `svcmesh join -wan`"),
    ],
)
def test_join_to_the_wrong_pool_says_which_to_use(cluster, name, target, message):
    cluster.start("s1 c1 t1")
    assert message in cluster[name].http("PUT", f"agent/join/{target}").text
    assert cluster[name].members() == ["c1", "s1"]


def test_election_after_a_restart_is_no_outage(cluster):
    (s1,) = cluster.start("s1")
    s1.restart()
    assert s1.get("status/leader") == ""
    assert 'severity="outage"' not in s1.http("GET", "agent/metrics?format=prometheus").text
