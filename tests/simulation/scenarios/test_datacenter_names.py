"""docs/discovery/datacenters.md: two clusters that use one datacenter name."""

import json

import pytest

from tests.simulation.clients import SERVFAIL
from tests.simulation.node import FAILED

pytestmark = pytest.mark.slow

FIRST, SECOND = ("NOERROR", [80]), ("NOERROR", [81])


def federation(cluster):
    s1, t1 = cluster.start("s1 t1", services=[{"name": "web", "port": 80}])
    assert t1.dns("web.service.dc1") == FIRST
    return s1, t1


def new_site(cluster, names, wan, **settings):
    """Start servers that join the WAN pool of `wan` before they have a cluster ID."""
    nodes = cluster.add(names, retry_join_wan=[wan.ip], **settings)
    nodes[0].settings["services"] = [{"name": "web", "port": 81}, {"name": "new", "port": 1}]
    for node in nodes:
        node.settings |= {"retry_join": [nodes[0].ip], "bootstrap_expect": len(nodes)}
        node.start()
        cluster.advance(3)
    cluster.advance(15)
    return nodes


def reports_conflict(node):
    return "2 clusters in the WAN pool have this name" in str(node.doctor())


def test_join_of_a_new_cluster_with_a_used_name_is_refused_from_both_sides(cluster):
    s1, t1 = federation(cluster)
    [s7] = cluster.start_unrelated("s7")

    for node, target in (s7, s1), (s7, t1), (s1, s7), (t1, s7):
        response = node.http("PUT", f"agent/join/{target.ip}?wan=1")
        assert f"{s1.ip} and {s7.ip} both have the datacenter name dc1" in response.text
    cluster.advance(10)
    assert t1.members(wan=True) == ["s1.dc1", "t1.dc2"]


def test_servers_on_both_sides_log_why_a_join_was_refused(cluster):
    s1, t1 = federation(cluster)
    [s7] = cluster.start_unrelated("s7")

    s7.http("PUT", f"agent/join/{t1.ip}?wan=1")
    cluster.advance(1)

    reason = f"{s1.ip} and {s7.ip} both have the datacenter name dc1. If the new cluster"
    lines = [line for line in cluster.log.lines if reason in line]
    for node in s1, t1, s7:
        assert sum(node.name in line.split() for line in lines) == 1


def test_larger_cluster_does_not_get_the_name_after_a_restart_or_a_partition(cluster):
    s1, t1 = federation(cluster)
    s7, _ = new_site(cluster, "s7 s8", t1)
    assert all(map(reports_conflict, (s1, t1, s7)))

    t1.kill()
    t1.start()
    for _ in cluster.during(20):
        assert t1.dns("web.service.dc1") == FIRST
        assert "new" not in str(t1.get("catalog/services?global=1"))

    cluster.isolate(s1)
    cluster.wait_until(lambda: t1.members(FAILED, wan=True), within_s=200)
    cluster.heal()
    cluster.wait_until(lambda: not t1.members(FAILED, wan=True), within_s=200)
    assert t1.put("kv/color?dc=dc1", "green")
    assert s1.get("kv/color")


def test_third_datacenter_joins_during_a_conflict_and_fails_only_for_that_name(cluster):
    s1, t1 = federation(cluster)
    rivals = new_site(cluster, "s7 s8", t1)
    [t9] = new_site(cluster, "t9", s1, datacenter="dc3")

    assert (t9.dns("web.service.dc2"), s1.dns("web.service.dc3")) == (FIRST, SECOND)
    assert t9.dns("web.service.dc1") == SERVFAIL
    assert "cannot tell which is meant" in str(t9.doctor())

    for node in rivals:
        node.stop()
    for node in rivals:
        node.settings["datacenter"] = "dc4"
        node.start()
    cluster.wait_until(lambda: t9.dns("web.service.dc1") == FIRST)
    cluster.wait_until(lambda: t9.dns("web.service.dc4") == SECOND)
    cluster.wait_until(lambda: rivals[0].dns("web.service.dc1") == FIRST)


@pytest.mark.parametrize("end", ["power_off", "leave"])
@pytest.mark.parametrize("names", ["s7", "s7 s8"])
def test_rebuilt_datacenter_keeps_the_name_when_the_old_server_returns(cluster, end, names):
    s1, t1 = federation(cluster)
    getattr(s1, end)()
    s7, *_ = new_site(cluster, names, t1)
    cluster.wait_until(lambda: t1.dns("web.service.dc1") == SECOND, within_s=200)

    s1.start()
    cluster.wait_until(lambda: all(map(reports_conflict, (s1, t1, s7))))
    assert s1.dns("web.service.dc2") == FIRST
    t1.restart()
    assert t1.dns("web.service.dc1") == SECOND


def test_only_server_that_lost_its_disk_gets_the_name_again(cluster):
    s1, t1 = federation(cluster)
    s1.kill()
    s1.wipe()
    s1.start()
    cluster.wait_until(lambda: t1.http("PUT", "kv/color?dc=dc1", "green").status == 200)
    assert not reports_conflict(t1)


def test_new_site_does_not_replace_the_global_service_list_before_its_first_election(cluster):
    s1, t1 = federation(cluster)
    # Until gossip has spread the first cluster's ID, the two sites look equally new.
    cluster.advance(3)
    settings = {"retry_join": [], "retry_join_wan": [t1.ip], "bootstrap_expect": 3}
    # The server with the lowest node ID publishes its datacenter's services.
    settings["node_id"] = "00000000-0000-0000-0000-000000000001"
    [s7] = cluster.add("s7", services=[{"name": "new", "port": 1}], **settings)
    s7.start()
    cluster.wait_until(lambda: "s7.dc1" in t1.members(wan=True))

    for _ in cluster.during(10):
        for node in s1, t1:
            assert node.dns("web.service.dc1") == FIRST
            assert "new" not in str(node.get("catalog/services?global=1"))


def refused_site(cluster, wan):
    [s7] = cluster.start_unrelated("s7", services=[{"name": "web", "port": 81}])
    s7.settings |= {"retry_join_wan": [wan.ip], "retry_interval_wan": "5s"}
    s7.restart()
    cluster.advance(3)
    return s7


def assert_name_is_withheld(cluster, node):
    cluster.wait_until(lambda: "force-leave -wan s1.dc1`" in str(node.doctor()), within_s=200)
    assert node.dns("new.service.dc1") == SERVFAIL
    assert node.http("PUT", "kv/color?dc=dc1", "green").status == 500


@pytest.mark.parametrize("rival", ["refused", "admitted", "same node name"])
def test_rival_gets_the_name_by_force_leave_and_not_by_an_outage(cluster, rival):
    s1, t1 = federation(cluster)
    if rival == "refused":
        refused_site(cluster, t1)
    elif rival == "admitted":
        new_site(cluster, "s7 s8", t1)
    else:
        settings = {"retry_join": ["s7.test"], "retry_join_wan": [t1.ip], "bootstrap_expect": 2}
        s7, s8 = cluster.add("s7 s8", **settings)
        s7.settings |= {"node_name": "s1", "services": [{"name": "web", "port": 81}]}
        s8.settings |= {"ports": {"serf_wan": -1}, "retry_join_wan": []}
        s7.start()
        s8.start()
        cluster.advance(20)

    s1.power_off()
    assert_name_is_withheld(cluster, t1)
    s1.start()
    cluster.wait_until(lambda: t1.http("PUT", "kv/color?dc=dc1", "red").status == 200)
    assert s1.get("kv/color")

    s1.power_off()
    t1.restart()
    assert_name_is_withheld(cluster, t1)
    t1.put("agent/force-leave/s1.dc1?wan=1")
    cluster.wait_until(lambda: t1.dns("web.service.dc1") == SECOND, within_s=120)


def test_server_that_rejoins_or_is_added_during_the_outage_withholds_the_name(cluster):
    s1, t1 = federation(cluster)
    s7 = refused_site(cluster, t1)
    t1.leave()
    s1.power_off()
    t1.settings["retry_join_wan"] = [s7.ip]
    t1.start()
    assert_name_is_withheld(cluster, t1)

    [t2] = cluster.add("t2", bootstrap_expect=0)
    t2.start()
    assert_name_is_withheld(cluster, t2)
    t1.put("agent/force-leave/s1.dc1?wan=1")
    cluster.wait_until(lambda: t1.dns("web.service.dc1") == t2.dns("web.service.dc1") == SECOND)


def test_rebuilt_datacenter_that_was_refused_gets_the_name_without_a_manual_step(cluster):
    s1, t1 = federation(cluster)
    [s7] = cluster.start_unrelated("s7", services=[{"name": "web", "port": 81}])
    s1.power_off()
    join = f"agent/join/{t1.ip}?wan=1"
    assert "both have the datacenter name" in s7.http("PUT", join).text
    cluster.wait_until(lambda: s7.http("PUT", join).status == 200, within_s=120)
    cluster.wait_until(lambda: t1.dns("web.service.dc1") == SECOND, within_s=120)


def test_refused_joins_do_not_keep_the_lost_server_of_a_lone_remote_server_alive(cluster):
    s1, t1 = federation(cluster)
    [s7] = cluster.start_unrelated("s7")
    s1.power_off()
    # Between attempts, t1 receives no message, and concludes that it is isolated.
    for _ in cluster.during(120, every_s=20):
        s7.http("PUT", f"agent/join/{t1.ip}?wan=1")
    assert t1.members(wan=True) == ["s7.dc1", "t1.dc2"]


@pytest.mark.parametrize("was_answering", [True, False])
def test_upgrade_does_not_change_whether_a_rival_answers(cluster, was_answering):
    s1, t1 = federation(cluster)
    refused_site(cluster, t1)
    s1.power_off()
    if was_answering:
        cluster.wait_until(lambda: "s7.dc1" in t1.members(wan=True), within_s=120)
    t1.stop()
    file = t1.data_dir / "serf/wan-names.json"
    file.write_text(json.dumps({"by_name": json.loads(file.read_text())["by_name"], "reaped": []}))
    t1.start()
    t1.restart()
    cluster.advance(20)
    assert t1.dns("web.service.dc1") == (SECOND if was_answering else SERVFAIL)
