"""Abandoned writes that are dropped, or whose agent stops. See also `test_whole_writes.py`."""

import pytest

from svcmesh.net.http.limits import SHUTDOWN_S
from tests.simulation.model.impatience import NAME, WRITES, abandoned_effects
from tests.simulation.scenarios.abandoned_writes import (
    NEW,
    OLD,
    SLOW_SYNC_S,
    advance_until,
    applied_index,
)


def abandon_at_first_disk_write(cluster, node, method, path, body=None):
    """Send a request, and disconnect while its agent waits for a slow disk."""
    writes = []
    node.on_disk_write, node.sync_s = lambda: writes.append(cluster.now), SLOW_SYNC_S
    request = node.begin(method, path, body)
    cluster.wait_until(lambda: writes or request.is_done(), within_s=5)
    assert not request.is_done(), request.wait()
    request.cancel()


def abandon_after(cluster, delay_s, node, method, path, body=None):
    request = node.begin(method, path, body)
    cluster.advance(delay_s)
    assert not request.is_done(), request.wait()
    request.cancel()


def test_recovery_completes_and_is_not_started_twice(cluster):
    s1, s2, s3, _ = cluster.start("s1 s2 s3 c1")
    s2.kill()
    s3.kill()
    cluster.advance(40)
    abandon_at_first_disk_write(cluster, s1, "PUT", "operator/raft/recover")
    assert "already in progress" in s1.http("PUT", "operator/raft/recover").text
    cluster.wait_until(lambda: s1.voters() == ["s1"], within_s=10)


def test_restore_is_dropped_during_its_upload_and_can_be_repeated(cluster):
    [s1] = cluster.start("s1")
    s1.put("kv/a", 1)
    snapshot = s1.http("GET", "snapshot").body
    s1.put("kv/a", 2)
    s1.sync_s = SLOW_SYNC_S
    index, request = applied_index(s1), s1.begin("PUT", "snapshot", snapshot)
    advance_until(cluster, lambda: applied_index(s1) != index)
    request.cancel()
    cluster.advance(5)
    assert s1.get("kv/a?raw") == 2
    assert "snapshot restore: ended without restoring anything" in str(cluster.log.lines)
    s1.put("snapshot", snapshot)
    assert s1.get("kv/a?raw") == 1


def test_restore_that_waits_for_a_leader_is_dropped(cluster):
    s1, s2, _ = cluster.start("s1 s2 s3")
    s1.put("kv/a", 1)
    snapshot = s1.http("GET", "snapshot").body
    s1.put("kv/a", 2)
    s1.kill()
    abandon_after(cluster, 0.1, s2, "PUT", "snapshot", snapshot)
    cluster.advance(15)
    assert s2.get("kv/a?raw") == 2
    assert "snapshot restore: ended without restoring anything" in str(cluster.log.lines)


def test_key_removal_is_dropped_while_it_only_lists_the_keys(cluster):
    s1, _ = cluster.start("s1 t1", encrypt=OLD)
    s1.post("operator/keyring", {"Key": NEW})
    cluster.set_wan_round_trip(0.3)
    abandon_after(cluster, 0.1, s1, "DELETE", "operator/keyring", {"Key": NEW})
    cluster.advance(10)
    assert [NEW in ring["Keys"] for ring in s1.get("operator/keyring")] == [True, True]


def test_registration_that_waits_for_the_catalog_is_dropped(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.kill()
    s1.pause()
    c1.start()
    abandon_after(cluster, 0.2, c1, "PUT", "catalog/register", {"Node": "a", "Address": "10.9.9.9"})
    s1.resume()
    cluster.advance(15)
    assert c1.get("catalog/node/a") is None


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("agent/maintenance?enable=true", None),
        ("catalog/register", {"Node": "a", "Address": "10.9.9.9"}),
    ],
)
def test_write_does_not_wait_for_the_confirmation_of_a_hung_server(cluster, path, body):
    s1, c1 = cluster.start("s1 c1")
    s1.pause()
    finished = len(metric(c1, path))
    abandon_at_first_disk_write(cluster, c1, "PUT", path, body)
    cluster.advance(10)
    # A request that runs to its end records its duration.
    assert len(metric(c1, path)) == finished


def metric(node, path):
    name = "http.PUT.v1." + path.partition("?")[0].replace("/", ".")
    return [one for one in node.get("agent/metrics")["Samples"] if name in one["Name"]]


def test_stop_lets_an_abandoned_write_finish(cluster):
    [s1] = cluster.start("s1")
    s1.sync_s = SLOW_SYNC_S / 2
    # Each registration waits until the previous one is on disk.
    for port in range(1, 9):
        abandon_after(
            cluster, 0.002, s1, "PUT", "agent/service/register", {"Name": "a", "Port": port}
        )
    s1.restart()
    assert s1.get("agent/service/a")["Port"] == 8


def test_stop_does_not_wait_long_for_an_abandoned_write(cluster):
    s1, s2 = cluster.add("s1 s2", bootstrap_expect=1)
    s1.start()
    cluster.cut(s1, s2)
    abandon_after(cluster, 0.1, s1, "PUT", f"agent/join/{s2.ip}")
    stopped_at = cluster.now
    s1.stop()
    assert cluster.now - stopped_at < SHUTDOWN_S + 2


@pytest.mark.slow
@pytest.mark.parametrize("delay_s", [0.0005, SLOW_SYNC_S / 2, 1.5 * SLOW_SYNC_S])
def test_clean_restart_neither_adds_nor_removes_the_effect_of_a_settled_write(cluster, delay_s):
    [s1] = cluster.start("s1")
    for method, path, body in WRITES:
        if "service/register" not in path:
            s1.put("agent/service/register", {"Name": NAME, "Check": {"TTL": "9000h"}})
        normal_s, s1.sync_s = s1.sync_s, SLOW_SYNC_S
        request = s1.begin(method, path.format(peer="s1"), body)
        cluster.advance(delay_s)
        request.cancel()
        cluster.advance(3)
        s1.sync_s, effects = normal_s, abandoned_effects(s1)
        s1.restart()
        cluster.wait_until(cluster.leader)
        assert abandoned_effects(s1) == effects, path
