"""Clones that have formed their own pool stay out, and hosts that have only moved do not."""

import shutil

import pytest

pytestmark = pytest.mark.slow


def reports_copies(node):
    return "have the same node ID" in node.http("GET", "agent/doctor").text


def move(*nodes):
    for number, node in enumerate(nodes, start=1):
        node.power_off()
        node.change_address(f"10.1.2.{number}")


@pytest.mark.parametrize("dialer", ["c11", "c2"])
def test_clones_that_find_each_other_first_do_not_replace_their_originals(cluster, dialer):
    s1, c1, c2 = cluster.start("s1 c1 c2", leave_on_terminate=False)
    c1.register("db", 5432, Check=None)
    cluster.advance(35)
    s11, c11 = cluster.add("s11 c11")
    cluster.isolate(s11, c11, among=(s1, c1, c2))
    for original, clone in (s1, s11), (c1, c11):
        clone.settings = original.settings | {"retry_join": [s11.ip]}
        shutil.copytree(original.data_dir, clone.data_dir)
        clone.start()
    cluster.advance(10)
    cluster.heal()

    target = s1 if dialer == "c11" else s11
    assert cluster[dialer].http("PUT", f"agent/join/{target.ip}").status == 500
    assert reports_copies(cluster[dialer])
    for _ in cluster.during(60):
        assert c2.dns("db.service", "A").values == [c1.ip]
    s1.restart()
    for _ in cluster.during(40):
        assert c2.dns("db.service", "A").values == [c1.ip]

    s11.power_off()
    c11.power_off()
    cluster.wait_until(lambda: not any(map(reports_copies, (s1, c1, c2))), within_s=120)


def test_hosts_that_move_together_rejoin_and_are_not_reported(cluster):
    s1, s2, s3, c1, c2 = cluster.start("s1 s2 s3 c1 c2", leave_on_terminate=False)
    cluster.advance(35)
    move(s3, c1)
    cluster.isolate(s3, c1, among=(s1, s2, c2))
    for node in s3, c1:
        node.settings["retry_join"] = [s3.ip]
        node.start()
    cluster.wait_until(lambda: len(c1.members()) == 2)
    cluster.heal()
    cluster.wait_until(
        lambda: all(one.dns("c1.node", "A").values == [c1.ip] for one in cluster.nodes), within_s=30
    )
    assert not any(map(reports_copies, cluster.nodes))


def test_clients_behind_a_firewall_admit_their_server_after_it_has_moved_with_a_client(cluster):
    s1, c1, *others = cluster.start("s1 c1 c2 c3")
    cluster.set_firewall("hub")
    cluster.advance(150)
    move(s1, c1)
    s1.start()
    c1.start()
    cluster.advance(60)
    assert [one.http("PUT", "kv/key", 1).status for one in (c1, *others)] == [200] * 3
