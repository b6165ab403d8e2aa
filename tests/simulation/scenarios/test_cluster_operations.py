"""cluster-operations.md and recovery.md: removing and recovering hosts."""

import json
from base64 import b64encode

import pytest

from tests.simulation.node import FAILED


def test_pruned_host_is_a_member_again_when_it_returns(cluster):
    s1, c1 = cluster.start("s1 c1", leave_on_terminate=False)
    c1.register("web", 80, Check=None)

    c1.stop()
    s1.put("agent/force-leave/c1?prune")
    cluster.advance(7)
    c1.start()

    cluster.wait_until(lambda: s1.dns("web.service") == ("NOERROR", [80]))
    assert s1.members() == ["c1", "s1"]


@pytest.mark.slow
def test_single_agent_is_healthy_again_after_a_stall(cluster):
    [s1] = cluster.start("s1")

    s1.pause()
    cluster.advance(5)
    s1.resume()
    cluster.advance(420)

    assert s1.doctor() == []


@pytest.mark.slow
def test_doctor_reports_a_dead_server_until_it_returns(cluster):
    s1, _, s3 = cluster.start("s1 s2 s3")

    s3.power_off()
    cluster.advance(20)
    cluster.skip(hours=75)
    cluster.advance(70)
    assert any("has missing servers" in problem for problem in s1.doctor())

    s3.start()
    cluster.wait_until(lambda: s1.doctor() == [])


def lose_quorum(cluster):
    s1, s2, s3, c1 = cluster.start("s1 s2 s3 c1")
    c1.put("kv/before", 1)
    cluster.advance(1)
    s1.kill()
    s2.kill()
    return s3, [s1, s2], c1


def recover_with_the_command(cluster, survivor):
    cluster.wait_until(lambda: survivor.http("PUT", "operator/raft/recover").status == 200)


def recover_with_peers_json(cluster, survivor):
    survivor.stop()
    node_id = (survivor.data_dir / "node-id").read_text().strip()
    (survivor.data_dir / "raft/peers.json").write_text(json.dumps([{"id": node_id}]))
    survivor.start()


@pytest.mark.slow
@pytest.mark.parametrize("recover", [recover_with_the_command, recover_with_peers_json])
def test_running_clients_and_new_servers_use_the_recovered_server(cluster, recover):
    survivor, lost, c1 = lose_quorum(cluster)

    recover(cluster, survivor)
    cluster.wait_until(lambda: c1.http("PUT", "kv/after", 2).status == 200)
    assert c1.get("kv/?keys") == ["after", "before"]

    for server in lost:
        server.wipe()
        server.start()
    cluster.wait_until(lambda: c1.voters() == ["s1", "s2", "s3"])
    assert [server.get("kv/?keys&stale") for server in lost] == [["after", "before"]] * 2


@pytest.mark.slow
def test_restarted_client_ignores_old_servers_that_returned_after_a_recovery(cluster):
    survivor, lost, c1 = lose_quorum(cluster)
    recover_with_the_command(cluster, survivor)
    cluster.wait_until(lambda: c1.http("PUT", "kv/after", 2).status == 200)
    cluster.advance(5)

    c1.stop()
    for server in lost:
        server.start()
    cluster.wait_until(lambda: survivor.members() == ["s1", "s2", "s3"])
    c1.start()

    assert cluster.wait_until(lambda: c1.http("GET", "kv/?keys").json) == ["after", "before"]


def test_server_with_a_gossip_key_follows_a_leader_that_has_none_yet(cluster):
    token = "7d3f0c52-1b4e-4a86-9c0d-5e2f8a6b1c34"
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": token, "agent": token}}
    s1, s2 = cluster.add("s1 s2", acl=acl)
    s1.token = s2.token = token
    s2.settings |= {
        "encrypt": b64encode(bytes(32)).decode(),
        "encrypt_verify_incoming": False,
        "encrypt_verify_outgoing": False,
    }
    cluster.launch([s1, s2])

    s1.put("kv/color", "green")

    cluster.wait_until(lambda: s2.http("GET", "kv/color?stale&raw").json == "green")
    assert any(" s2 " in line and "can read every token" in line for line in cluster.log.lines)


@pytest.mark.slow
def test_replacement_that_dies_shortly_before_its_promotion_does_not_cost_the_quorum(cluster):
    s1, _, s3 = cluster.start("s1 s2 s3")
    s3.power_off()
    [s4] = cluster.add("s4")
    s4.start()
    cluster.wait_until(lambda: "s4" in s1.members())

    cluster.advance(8)
    s4.power_off()
    cluster.advance(20)

    assert s1.voters() == ["s1", "s2", "s3"]
    assert s1.put("kv/color", "green")


def test_blocking_query_follows_a_server_to_its_new_address(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.put("kv/color", "green")
    index = c1.http("GET", "kv/color").index
    query = c1.begin("GET", f"kv/color?raw&index={index}&wait=10m")
    cluster.advance(1)

    s1.power_off()
    s1.change_address("10.1.2.1")
    s1.start()
    cluster.wait_until(lambda: s1.http("PUT", "kv/color", "blue").status == 200)

    assert query.wait(15).status == 200


@pytest.mark.slow
def test_doctor_is_quiet_once_a_replacement_has_taken_over_the_name(cluster):
    s1, c1, _ = cluster.start("s1 c1 c2")
    c1.power_off()
    c1.wipe()
    c1.change_address("10.1.2.1")
    c1.start()

    cluster.wait_until(lambda: s1.dns("c1.node", "A").values == [c1.ip])
    cluster.advance(10)

    assert c1.doctor() == []


@pytest.mark.slow
@pytest.mark.parametrize("secure", [False, True])
def test_data_survives_the_replacement_of_every_server(cluster, secure):
    s1, s2, s3, c1 = cluster.start("s1 s2 s3 c1", secure=secure)
    c1.put("kv/color", "green")
    c1.put("catalog/register", {"Node": "db", "Address": "192.0.2.1"})
    c1.stop()
    s3.power_off()

    for old, name in (s3, "s4"), (s1, "s5"), (s2, "s6"):
        cluster.replace(old, name)
    c1.start()

    cluster.wait_until(lambda: c1.voters() == ["s4", "s5", "s6"])
    assert c1.get("kv/color?raw") == "green"
    assert c1.dns("db.node", "A").values == ["192.0.2.1"]
    cluster.wait_until(lambda: c1.doctor() == [])


@pytest.mark.slow
def test_host_that_returns_after_force_leave_does_not_stay_leaving(cluster):
    s1, c1, c2, c3 = cluster.start("s1 c1 c2 c3", leave_on_terminate=False)
    for host, witness in (c2, c3), (c3, s1):
        host.kill()
        cluster.wait_until(lambda: host.name in witness.members(FAILED))  # noqa: B023
        cluster.advance(1)
    s1.put("agent/force-leave/c3")
    cluster.advance(2)
    # c1 now knows c3 only from the list of left members that s1 sends it.
    c1.restart()
    cluster.advance(2)

    cluster.cut(s1, c3)
    c3.settings["retry_join"] = []
    c3.start()
    cluster.wait_until(lambda: "c1" in c3.members())
    cluster.advance(1)
    cluster.heal()

    cluster.wait_until(lambda: c1.members() == ["c1", "c3", "s1"])


def test_pid_file_that_cannot_be_removed_does_not_change_the_exit_code(cluster):
    pid_file = cluster.directory / "pid"
    [s1] = cluster.start("s1", pid_file=str(pid_file))
    pid_file.unlink()
    pid_file.mkdir()
    assert s1.leave() == 0
