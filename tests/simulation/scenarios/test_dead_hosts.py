"""Agents converge on the failed and removed hosts, and any agent can remove a dead one."""

from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.cluster.lan.member_sync import differences, sync
from tests.simulation.kernel.network import UDP, network
from tests.simulation.node import FAILED
from tests.simulation.ordering.traffic import is_confirmed
from tests.simulation.scenarios.confirmed_reads import READ, timed

slow = pytest.mark.slow
SYNC_S = 1.3 * sync.INTERVAL_S


@pytest.fixture
def no_periodic_sync(monkeypatch):
    monkeypatch.setattr(sync.MemberSync, "run", AsyncMock())


def hosts(node, query=""):
    return sorted(one["Node"] for one in node.get(f"catalog/service/web{query}"))


def kill_with_instance(cluster, node):
    node.register("web", 80)
    cluster.advance(2)
    node.kill()
    others = [one for one in cluster.nodes if one.is_running]
    cluster.wait_until(lambda: all(node.name in one.members(FAILED) for one in others))
    cluster.advance(3)


def start_without_reads(cluster, name):
    """`cluster.start` reads during the first sync, which then also repairs the member list."""
    (node,) = cluster.add(name)
    if cluster.security:
        cluster.security.enroll(node)
    node.start()
    cluster.advance(2)
    return node


def test_new_agent_lists_a_dead_host_without_serving_it_or_reporting_a_new_failure(cluster):
    _, c1 = cluster.start("s1 c1")
    kill_with_instance(cluster, c1)
    (c2,) = cluster.add("c2")
    c2.start()
    for _ in cluster.during(1, every_s=0.05):
        assert c2.dns("web.service").values == []
    assert hosts(c2) == c2.members(FAILED) == ["c1"]
    assert [one["Node"] for one in c2.get("health/state/critical")] == ["c1"]
    assert '"c1"' not in c2.http("GET", "agent/changes").text

    c1.start()
    c1.register("api", 81)
    cluster.wait_until(lambda: c2.dns("api.service").values == [81], within_s=5)
    assert '"api"' in c2.http("GET", "agent/changes").text


@slow
def test_consistent_read_lists_a_host_that_died_before_the_join(cluster, no_periodic_sync):
    _, c1 = cluster.start("s1 c1")
    kill_with_instance(cluster, c1)
    c2 = start_without_reads(cluster, "c2")
    assert (hosts(c2), hosts(c2, "?consistent")) == ([], ["c1"])


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("catalog/deregister", {"Node": "C1"}),
        pytest.param("agent/force-leave/c1", None, marks=slow),
    ],
)
def test_new_agent_removes_a_dead_host_beyond_its_limit(cluster, monkeypatch, path, body):
    monkeypatch.setattr(sync, "FAILED_MAX", 0)
    s1, c1 = cluster.start("s1 c1")
    kill_with_instance(cluster, c1)
    (c2,) = cluster.start("c2")
    assert hosts(c2, "?consistent") == []
    assert c2.put("catalog/deregister", {"Node": "typo"}) is True
    assert "No node found" in c2.http("PUT", "agent/force-leave/typo").text
    assert is_confirmed(c2.http("PUT", path, body))
    cluster.advance(1)
    assert hosts(s1) == hosts(c2) == s1.members(FAILED) == []


@slow
@pytest.mark.parametrize(
    ("path", "body"), [("catalog/deregister", {"Node": "C1"}), ("agent/force-leave/c1", None)]
)
def test_agent_removes_a_dead_host_after_its_own_reconnect_timeout(cluster, path, body):
    s1, c1 = cluster.start("s1 c1")
    kill_with_instance(cluster, c1)
    (c2,) = cluster.start("c2", reconnect_timeout="8h")
    cluster.wait_until(lambda: c2.members(FAILED))
    cluster.skip(hours=9)
    cluster.advance(30)
    assert (s1.members(FAILED), c2.members(FAILED)) == (["c1"], [])
    c2.put(path, body)
    cluster.advance(1)
    assert hosts(s1) == s1.members(FAILED) == []


@slow
def test_deregistering_a_dead_hosts_instance_names_force_leave(cluster, no_periodic_sync):
    s1, c1 = cluster.start("s1 c1")
    kill_with_instance(cluster, c1)
    c2 = start_without_reads(cluster, "c2")
    for node in (s1, c2):
        response = node.http("PUT", "catalog/deregister", {"Node": "c1", "ServiceID": "web"})
        assert (response.status, "force-leave c1" in response.text) == (500, True)
    assert hosts(s1) == ["c1"]


@slow
def test_dead_host_is_removed_without_a_server_and_stays_removed(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    kill_with_instance(cluster, c1)
    cluster.advance(SYNC_S)
    s1.kill()
    for name in ("c1", "typo"):
        assert timed(cluster, c2, "PUT", "catalog/deregister", {"Node": name}) == (False, 0)
    assert "no leader could be asked" in c2.http("PUT", "agent/force-leave/typo").text
    cluster.advance(30)
    s1.start()
    for _ in cluster.during(SYNC_S):
        assert "c1" not in c2.members(FAILED)
    assert s1.members(FAILED) == []


@slow
def test_agent_that_was_cut_off_drops_a_pruned_host(cluster):
    s1, c1, c2, _ = cluster.start("s1 c1 c2 c3")
    kill_with_instance(cluster, c1)
    cluster.isolate(c2)
    s1.put("agent/force-leave/c1?prune")
    cluster.advance(8)
    cluster.heal()
    for _ in cluster.during(2 * SYNC_S):
        assert hosts(s1) == []
    assert hosts(c2) == c2.members(FAILED) == []


@slow
@pytest.mark.parametrize("server_event", ["restart", "replace"])
def test_agent_that_was_stopped_does_not_bring_a_pruned_host_back(cluster, server_event):
    server, c1, c2 = cluster.start("s1 c1 c2")
    kill_with_instance(cluster, c1)
    cluster.advance(SYNC_S)
    c2.kill()
    server.put("agent/force-leave/c1?prune")
    server.restart()
    if server_event == "replace":
        server = cluster.replace(server, "s2")
    c2.start()
    for _ in cluster.during(SYNC_S):
        assert "c1" not in server.members(FAILED)
    assert "c1" not in c2.members(FAILED)


@slow
@pytest.mark.parametrize("restarts", [False, True])
def test_server_that_missed_a_failure_learns_of_it_from_a_client(cluster, restarts):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    cluster.advance(SYNC_S)
    s1.kill()
    kill_with_instance(cluster, c1)
    cluster.advance(40)
    if restarts:
        c2.kill()
        c2.start()
    s1.start()
    cluster.advance(2 * SYNC_S)
    assert s1.members(FAILED) == c2.members(FAILED) == ["c1"]
    # Agents do not save each other's records.
    assert hosts(s1) == ([] if restarts else ["c1"])


@slow
def test_host_that_moves_to_another_cluster_brings_no_dead_hosts(cluster):
    _, c1, c2 = cluster.start("s1 c1 c2")
    (other,) = cluster.start_unrelated("s9")
    kill_with_instance(cluster, c1)
    c2.leave()
    c2.settings["retry_join"] = [other.ip]
    c2.start()
    cluster.wait_until(lambda: "c2" in other.members())
    cluster.advance(SYNC_S)
    assert other.members(FAILED) == c2.members(FAILED) == []


@slow
def test_exchange_keeps_a_new_host_that_the_leader_does_not_know(cluster):
    s1, c1 = cluster.start("s1 c1")
    (c2,) = cluster.add("c2", retry_join=[c1.ip], services=[{"name": "web"}])
    cluster.cut(s1, c2)
    cluster.drop(c1, s1, UDP)
    c2.start()
    cluster.wait_until(lambda: hosts(c1), within_s=2)
    assert is_confirmed(c1.http("GET", READ))
    assert (hosts(c1), s1.members()) == (["c2"], ["c1", "s1"])


@slow
@pytest.mark.parametrize("failed_max", [0, 1000])
def test_read_takes_one_round_trip_once_nothing_is_left_to_repair(cluster, monkeypatch, failed_max):
    monkeypatch.setattr(sync, "FAILED_MAX", failed_max)
    _, c1 = cluster.start("s1 c1")
    kill_with_instance(cluster, c1)
    (c2,) = cluster.start("c2")
    cluster.advance(2)
    c2.get(READ)
    delay_s = network.delay_s
    network.delay_s = lambda source, target: delay_s(source, target) if source is target else 0.05
    assert timed(cluster, c2, "GET", READ) == (True, 0.1)
    if failed_max:
        assert timed(cluster, c2, "PUT", "catalog/deregister", {"Node": "typo"}) == (True, 0.1)


@slow
def test_failed_server_is_copied_only_within_its_own_cluster(cluster):
    s1, s2, s3 = cluster.start("s1 s2 s3", autopilot={"cleanup_dead_servers": False})
    kill_with_instance(cluster, s3)
    (c1,) = cluster.start("c1")
    cluster.wait_until(lambda: c1.members(FAILED) == ["s3"], within_s=SYNC_S)
    s1.kill()
    s2.kill()
    cluster.wait_until(lambda: c1.members() == ["c1"])
    (new,) = cluster.start_unrelated("s9")
    c1.put(f"agent/join/{new.ip}")
    cluster.advance(2 * SYNC_S)
    assert (new.members(), new.members(FAILED)) == (["c1", "s9"], [])


@slow
def test_removing_an_unlisted_dead_host_needs_permission_for_its_exact_name(
    cluster, no_periodic_sync
):
    s1, c1 = cluster.start("s1 c1", secure=True)
    s1.put("acl/policy", {"Name": "other", "Rules": 'node "C1" { policy = "write" }'})
    token = s1.put("acl/token", {"Policies": [{"Name": "other"}]})["SecretID"]
    kill_with_instance(cluster, c1)
    c2 = start_without_reads(cluster, "c2")
    assert c2.members(FAILED) == []
    assert c2.http("PUT", "catalog/deregister", {"Node": "C1"}, token=token).status == 403
    assert c2.members(FAILED) == hosts(s1) == ["c1"]


@slow
def test_agent_at_its_limit_of_failed_hosts_rarely_exchanges_listings(cluster, monkeypatch):
    monkeypatch.setattr(sync, "FAILED_MAX", 0)
    monkeypatch.setattr(differences, "SYNCS_MAX", 15)
    s1, c1, c2 = cluster.start("s1 c1 c2")
    kill_with_instance(cluster, c1)
    (new,) = cluster.start("c3")
    kill_with_instance(cluster, c2)
    cluster.advance(SYNC_S)
    fetched = Mock(wraps=sync.MemberSync._fetch)
    monkeypatch.setattr(sync.MemberSync, "_fetch", lambda *args: fetched(*args))
    cluster.advance(3 * SYNC_S)
    assert (new.members(FAILED), fetched.call_count) == (["c2"], 0)

    cluster.wait_until(lambda: fetched.call_count == 1, within_s=15 * SYNC_S)

    cluster.advance(1)
    cluster.isolate(new)
    s1.put("agent/force-leave/c2?prune")
    cluster.advance(3)
    assert new.members(FAILED) == ["c2"]
    cluster.heal()
    cluster.wait_until(lambda: new.members(FAILED) == [], within_s=SYNC_S)
