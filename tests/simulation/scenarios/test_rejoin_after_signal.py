"""docs/discovery/membership.md: "Restart after a leave"."""

import signal
import socket

import pytest

from gossip.serf import members
from gossip.serf.failed_peers import FailedPeers
from svcmesh.cluster.common.peers import LAN_FILES, unpack_peers

slow = pytest.mark.slow
ADVICE = "svcmesh join ADDRESS"


def start_without_server(cluster, fault="kill"):
    """Return two clients with a service each, whose only server has failed."""
    s1, c1, c2 = cluster.start("s1 c1 c2")
    c1.register("web", 81)
    c2.register("db", 82)
    getattr(s1, fault)()
    cluster.wait_until(lambda: c1.members() == ["c1", "c2"])
    return c1, c2


def wait_for_rejoin(cluster, c1, c2, within_s):
    def has_rejoined():
        return c1.dns("db.service").values == [82] and c2.dns("web.service").values == [81]

    cluster.wait_until(has_rejoined, within_s=within_s)
    assert c1.dns("unknown.service").code == "NXDOMAIN"


@pytest.mark.parametrize(
    ("fault", "within_s"), [("kill", 3), pytest.param("power_off", 13, marks=slow)]
)
def test_client_finds_its_former_peers_while_the_servers_are_down(cluster, fault, within_s):
    c1, c2 = start_without_server(cluster, fault)
    c1.stop()
    assert c2.dns("web.service").values == []
    c1.start()
    wait_for_rejoin(cluster, c1, c2, within_s)


@slow
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_second_restart_before_the_join_times_out_keeps_the_former_peers(cluster, end):
    c1, c2 = start_without_server(cluster, "power_off")
    c1.restart()
    cluster.advance(3)
    assert c1.members() == ["c1"]
    getattr(c1, end)()
    c1.start()
    cluster.advance(3)
    assert c1.members() == ["c1"]
    wait_for_rejoin(cluster, c1, c2, 13)


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_restart_keeps_the_live_peers_when_the_table_of_lost_peers_is_full(
    cluster, monkeypatch, end
):
    monkeypatch.setattr(members, "FailedPeers", lambda size_max: FailedPeers(size_max=1))
    c1, c2 = start_without_server(cluster)
    # Once c2 has forgotten c1, only c1 can reconnect them.
    getattr(c1, end)()
    cluster.wait_until(lambda: c2.members() == ["c2"])
    c2.put("agent/force-leave/c1?prune")
    cluster.advance(10)
    c1.start()
    cluster.wait_until(lambda: c1.dns("db.service").values == [82], within_s=5)


def test_former_peer_that_force_leave_has_removed_is_not_dialed(cluster):
    c1, c2 = start_without_server(cluster, "power_off")
    c1.restart()
    c1.put("agent/force-leave/c2")
    cluster.advance(20)
    assert any("dialing the former peers" in line for line in cluster.log.lines)
    assert (c1.members(), c2.members()) == (["c1"], ["c2"])


def leave_and_signal(client):
    client.begin("PUT", "agent/leave")
    client.get("agent/self")
    client.send_signal(signal.SIGTERM)
    client.wait_for_exit()


def stop_and_set(**settings):
    def change(client):
        client.stop()
        client.settings |= settings

    return change


def leave_during_the_next_run(client):
    client.restart()
    client.leave()


def reload_other_addresses_during_the_next_run(client):
    client.restart()
    client.settings["retry_join"] = ["10.1.0.9"]
    client.reload()


@slow
@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda client: client.leave(), id="leave"),
        leave_and_signal,
        leave_during_the_next_run,
        reload_other_addresses_during_the_next_run,
        pytest.param(stop_and_set(retry_join=["10.1.0.9"]), id="other addresses"),
        pytest.param(stop_and_set(retry_join=[]), id="no addresses"),
    ],
)
def test_client_stays_out_and_says_how_to_rejoin(cluster, change):
    c1, c2 = start_without_server(cluster, "power_off")
    change(c1)
    if c1.is_stopped:
        c1.start()
    cluster.advance(40)
    assert (c1.members(), c2.members()) == (["c1"], ["c2"])
    assert ADVICE in str(c1.get("agent/doctor"))
    assert sum(ADVICE in line for line in cluster.log.lines) == 1
    c1.put(f"agent/join/{c2.ip}")
    wait_for_rejoin(cluster, c1, c2, 3)


def move_join_name(cluster, monkeypatch, **settings):
    """Stop c1, whose join name then leads to s7 of another cluster. Return s1, c1 and s7."""
    s1, c1, _ = cluster.start("s1 c1 c2", **settings)
    s7, _ = cluster.start_unrelated("s7 c7")
    c1.stop()
    real = socket.getaddrinfo

    def resolve(name, *arguments, **options):
        return real(name.replace("s1.test", "s7.test"), *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    return s1, c1, s7


@slow
@pytest.mark.parametrize("leaves", [True, False])
@pytest.mark.parametrize("silent_s", [0, 5, 9.9, 12, 40])
def test_join_name_of_another_cluster_that_responds_late_merges_nothing(
    cluster, monkeypatch, silent_s, leaves
):
    s1, c1, s7 = move_join_name(cluster, monkeypatch, leave_on_terminate=leaves)
    cluster.cut(c1, s7)
    c1.start()
    cluster.advance(silent_s)
    cluster.heal()
    cluster.advance(80)
    has_moved = "s7" in c1.members()
    assert s1.members() == ["c1"] * (not has_moved) + ["c2", "s1"]
    assert s7.members() == ["c1"] * has_moved + ["c7", "s7"]
    if silent_s != 9.9:
        assert has_moved == (leaves and silent_s < 10)


@slow
def test_refusal_by_another_cluster_is_a_response(cluster, monkeypatch):
    _, c1, s7 = move_join_name(cluster, monkeypatch)
    c1.start()
    cluster.advance(3)
    s7.kill()
    cluster.advance(60)
    assert c1.members() == ["c1"]


@slow
def test_client_dials_its_former_peers_after_a_wrong_gossip_key_is_corrected(cluster):
    s1, c1, _ = cluster.start("s1 c1 c2", disable_keyring_file=True)
    c1.settings["encrypt"] = "A" * 43 + "="
    c1.restart()
    cluster.advance(5)
    assert c1.members() == ["c1"]
    s1.kill()
    del c1.settings["encrypt"]
    c1.restart()
    cluster.wait_until(lambda: "c2" in c1.members(), within_s=10)


@slow
def test_former_peer_that_was_wiped_and_moved_to_another_pool_is_not_joined(cluster):
    c1, c2 = start_without_server(cluster)
    c1.stop()
    c2.kill()
    c2.wipe()
    c7, _ = cluster.start_unrelated("c7 c8")
    c2.settings["retry_join"] = [c7.ip]
    c2.start()
    cluster.advance(3)
    c1.start()
    cluster.advance(30)
    assert (c1.members(), c2.members()) == (["c1"], ["c2", "c7", "c8"])


def test_client_that_dials_its_former_peers_remembers_a_server_that_had_failed(cluster):
    c1, c2 = start_without_server(cluster)
    c1.restart()
    wait_for_rejoin(cluster, c1, c2, 3)
    c1.stop()
    saved = unpack_peers((c1.data_dir / LAN_FILES.peers).read_bytes())
    assert ({peer.name for peer in saved.peers}, saved.servers) == ({"c2", "s1"}, {"s1"})
