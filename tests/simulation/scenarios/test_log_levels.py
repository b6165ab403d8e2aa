"""Brief failures during planned work are not logged as warnings, but lasting ones are."""

import pytest

from tests.simulation.cluster import RPC

slow = pytest.mark.slow


def warnings(cluster, text):
    """Return the hosts that have logged a warning that contains `text`."""
    return {line.split()[1] for line in cluster.log.lines if "[WARNING]" in line and text in line}


@slow
def test_missing_leader_is_a_warning_only_if_no_election_succeeds(cluster):
    s1, s2, _ = cluster.start("s1 s2 s3")
    s1.stop()
    cluster.advance(20)
    assert warnings(cluster, "no cluster leader") == set()
    s2.kill()
    cluster.advance(25)
    assert warnings(cluster, "no cluster leader") == {"s3"}


def test_failed_join_is_a_warning_only_if_it_lasts(cluster):
    (c1,) = cluster.add("c1", retry_join=["10.1.0.9"])
    c1.start()
    cluster.advance(10)
    assert warnings(cluster, "joining") == set()
    cluster.advance(80)
    assert warnings(cluster, "joining the cluster failed") == {"c1"}


def test_failing_check_is_a_warning_unless_it_is_new_or_in_maintenance(cluster):
    (s1,) = cluster.start("s1")
    s1.register("new", 80, Check={"TCP": "127.0.0.1:80", "Interval": "1s"})
    for name in ("broken", "stopped", "host"):
        s1.register(name, 80)
        s1.put(f"agent/check/pass/service:{name}")
    s1.put("agent/service/maintenance/stopped?enable=true")
    s1.put("agent/check/fail/service:broken")
    s1.put("agent/check/fail/service:stopped")
    s1.put("agent/maintenance?enable=true")
    s1.put("agent/check/fail/service:host")
    cluster.advance(3)
    lines = [line.split() for line in cluster.log.lines if "is now critical" in line]
    assert {words[5]: words[2] for words in lines} == {
        "service:new": "[INFO]",
        "service:broken": "[WARNING]",
        "service:stopped": "[INFO]",
        "service:host": "[INFO]",
    }


def test_blocked_udp_is_a_warning(cluster):
    _, c1 = cluster.start("s1 c1")
    cluster.isolate(c1, traffic="udp")
    cluster.advance(15)
    assert warnings(cluster, "check whether UDP is blocked") == {"s1", "c1"}


@slow
def test_certificates_that_are_missing_for_a_moment_after_a_start_are_no_warning(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    for node in (c1, s1):
        node.restart()
        cluster.wait_until(lambda: c1.http("PUT", "kv/a", b"1").status == 200)
    assert warnings(cluster, "certificate") == set()


@slow
def test_failed_replication_is_a_warning_only_if_it_lasts(cluster):
    s1, t1 = cluster.start("s1 t1", secure=True)
    s1.restart()
    cluster.advance(30)
    assert warnings(cluster, "replication") == set()
    cluster.cut(s1, t1, RPC)
    cluster.advance(120)
    assert warnings(cluster, "ACL replication") == warnings(cluster, "mesh replication") == {"t1"}


@slow
def test_agents_that_reach_each_other_are_not_isolated_by_a_restarting_peer(cluster):
    *_, c2 = cluster.start("s1 c1 c2", leave_on_terminate=False, restart_wait="30s")
    for _ in range(10):
        c2.stop()
        cluster.advance(28)
        c2.start()
        cluster.advance(1)
    assert warnings(cluster, "no other agent is reachable") == set()
