"""docs/discovery/datacenters.md: two clusters that use one datacenter name."""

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

    reason = f"{s1.ip} and {s7.ip} both have the datacenter name dc1. Give the new cluster"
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
