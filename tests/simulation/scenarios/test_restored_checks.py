"""Which results of health checks survive a restart of the agent, or a reboot of its host."""

import errno

import pytest

from tests.simulation.node import Node

each_stop = pytest.mark.parametrize("stop", [Node.stop, Node.kill])


def status(node):
    return node.get("agent/checks")["service:web"]["Status"]


def restart(node, stop):
    stop(node)
    node.start()


@each_stop
def test_probe_result_survives_a_restart_but_not_a_fast_reboot(cluster, stop):
    (s1,) = cluster.start("s1")
    # Once this check is critical, successful probes do not make it pass during the test.
    check = {"TCP": f"{s1.ip}:8301", "Interval": "1s", "SuccessBeforePassing": 100}
    s1.register("web", 80, Check=check | {"Status": "passing"})
    restart(s1, Node.stop)
    cluster.advance(3)
    restart(s1, stop)
    assert status(s1) == "passing"

    stop(s1)
    s1.boot()
    s1.start()
    assert status(s1) == "critical"


@each_stop
@pytest.mark.parametrize(("has_heartbeat", "expires_s"), [(False, 35), (True, 50)])
def test_restarts_extend_a_ttl_once_for_each_heartbeat(cluster, stop, has_heartbeat, expires_s):
    (s1,) = cluster.start("s1")
    s1.register("web", 80, Check={"TTL": "20s"})
    s1.put("agent/check/pass/service:web")
    began_at = cluster.now
    cluster.advance(15)
    restart(s1, stop)
    if has_heartbeat:
        s1.put("agent/check/pass/service:web")
    cluster.advance(15)
    restart(s1, stop)
    cluster.advance(0.5)
    restart(s1, stop)
    cluster.wait_until(lambda: status(s1) == "critical")
    assert cluster.now - began_at == pytest.approx(expires_s, abs=2)


def test_crash_loop_does_not_prolong_the_configured_status_of_a_ttl_check(cluster):
    service = {"name": "web", "check": {"ttl": "5s", "status": "passing"}}
    (s1,) = cluster.start("s1", services=[service])
    statuses = []
    for _ in range(5):
        restart(s1, Node.kill)
        statuses.append(status(s1))
        cluster.advance(1.5)
    assert statuses == ["passing"] * 4 + ["critical"]


def heartbeat(node):
    return node.http("PUT", "agent/check/pass/service:web").status


@pytest.mark.parametrize(("restored", "expected"), [("pass", 200), ("warn", 500)])
def test_heartbeats_with_a_full_disk_succeed_only_if_they_confirm_the_restored_status(
    cluster, restored, expected
):
    (s1,) = cluster.start("s1")
    s1.register("web", 80, Check={"TTL": "600s"})
    s1.put(f"agent/check/{restored}/service:web")
    restart(s1, Node.stop)
    cluster.advance(3)
    s1.disk_error = errno.ENOSPC
    assert [heartbeat(s1) for _ in range(3)][1:] == [expected, expected]


def test_heartbeats_succeed_again_once_their_status_was_saved_in_the_background(cluster):
    _, c1 = cluster.start("s1 c1")
    c1.register("web", 80, Check={"TTL": "600s", "Status": "passing"})
    c1.disk_error = errno.ENOSPC
    assert [heartbeat(c1), heartbeat(c1)] == [500, 500]
    c1.disk_error = 0
    cluster.advance(30)
    c1.disk_error = errno.ENOSPC
    assert heartbeat(c1) == 200
    c1.kill()
    c1.disk_error = 0
    c1.start()
    assert status(c1) == "passing"
