"""A host that reuses a node name or an address does not harm the host that is running."""

import shutil

import pytest

from gossip.swim.extensions.contested_names import CLAIM_S
from tests.simulation import clients
from tests.simulation.kernel.network import network
from tests.simulation.node import FAILED, LEFT

pytestmark = pytest.mark.slow

HOLDER, CLAIMANT = ("NOERROR", [80]), ("NOERROR", [81])


def start_claimant(cluster, name, node_name, **settings):
    [node] = cluster.add(name, node_name=node_name, services=[{"name": "web", "port": 81}])
    node.settings |= settings
    node.start()
    return node


def reverse_names(node, ip):
    name = ".".join(reversed(ip.split("."))) + ".in-addr.arpa"
    return clients.resolve(node, name, "PTR")[1]


@pytest.mark.parametrize(("through", "runs_s"), [("s1", 0), ("s1", 40), ("c1", 1)])
def test_leave_of_a_duplicate_does_not_affect_the_holder(cluster, through, runs_s):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    c1.register("web", 80)
    session = c1.put("session/create", {})["ID"]
    cluster.advance(5)
    duplicate = start_claimant(cluster, "c9", "c1", retry_join=[cluster[through].ip])
    cluster.advance(runs_s)

    duplicate.begin("PUT", "agent/leave")
    for _ in cluster.during(6, every_s=0.1):
        assert s1.dns("web.service") == c2.dns("web.service") == HOLDER
    assert duplicate.is_stopped
    assert s1.get(f"session/info/{session}")

    c1.leave()
    for _ in cluster.during(5):
        assert s1.members(LEFT) == c2.members(LEFT) == ["c1"]


def test_leave_of_a_duplicate_that_another_host_joined_does_not_affect_the_holder(cluster):
    s1, c1, c2, *_ = cluster.start("s1 c1 c2 c4 c5 c6")
    c1.register("web", 80)
    session = c1.put("session/create", {})["ID"]
    cluster.advance(5)
    duplicate = start_claimant(cluster, "c9", "c1", retry_join=[s1.ip])
    cluster.advance(2)
    [c3] = cluster.add("c3", retry_join=[duplicate.ip])
    c3.start()
    cluster.advance(CLAIM_S + 15)

    duplicate.begin("PUT", "agent/leave")
    for _ in cluster.during(3, every_s=0.1):
        assert s1.dns("web.service") == c2.dns("web.service") == HOLDER
    assert s1.get(f"session/info/{session}")
    cluster.wait_until(lambda: c3.dns("web.service") == HOLDER)


def test_holder_keeps_its_name_although_a_new_host_lists_the_duplicate(cluster):
    s1, c1 = cluster.start("s1 c1")
    cluster.advance(15)
    duplicate = start_claimant(cluster, "c9", "c1", retry_join=[s1.ip])
    cluster.advance(2)
    [c3] = cluster.add("c3", retry_join=[duplicate.ip])
    c3.start()
    cluster.advance(30)

    c1.register("web", 80)
    cluster.advance(1)
    assert s1.dns("web.service") == c1.dns("web.service") == HOLDER


def test_leave_of_a_duplicate_in_the_wan_pool_alone_does_not_affect_the_holder(cluster):
    s1, t1 = cluster.start("s1 t1", services=[{"name": "web", "port": 80}])
    cluster.advance(30)
    duplicate = start_claimant(cluster, "s9", "s1", retry_join=[], bootstrap_expect=3)
    cluster.wait_until(lambda: "t1.dc2" in duplicate.members(wan=True))

    duplicate.begin("PUT", "agent/leave")
    for _ in cluster.during(10, every_s=0.2):
        assert t1.members(wan=True) == s1.members(wan=True) == ["s1.dc1", "t1.dc2"]


@pytest.mark.parametrize("end", ["leave", "power_off"])
def test_waiting_replacement_gets_the_name_and_can_then_leave(cluster, end):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    replacement = start_claimant(cluster, "c9", "c1", retry_join=[s1.ip])
    cluster.advance(3)
    replacement.put(f"agent/join/{c1.ip}")

    getattr(c1, end)()
    assert end != "leave" or c1.ip not in [one["Addr"] for one in s1.get("agent/members")]
    cluster.wait_until(lambda: c2.dns("web.service") == CLAIMANT, within_s=30)

    replacement.leave()
    assert s1.members(LEFT) == ["c1"]


def test_reverse_name_of_a_reused_address_is_the_live_owner(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    assert reverse_names(s1, c1.ip) == ["c1.node.dc1.svcmesh."]
    c1.power_off()
    cluster.wait_until(lambda: s1.members(FAILED))
    assert reverse_names(s1, c1.ip) == ["c1.node.dc1.svcmesh."]

    c2.register("web", 80, Address=c1.ip)
    assert reverse_names(s1, c1.ip) == ["web.service.dc1.svcmesh."]

    [c3] = cluster.add("c3")
    del network.hosts[c1.ip]
    c3.change_address(c1.ip)
    cluster.launch([c3])
    for node in s1, c2, c3:
        assert reverse_names(node, c1.ip) == ["c3.node.dc1.svcmesh."]

    c3.power_off()
    cluster.wait_until(lambda: reverse_names(s1, c1.ip) == ["web.service.dc1.svcmesh."])


def test_join_names_the_setting_if_both_agents_advertise_one_address(cluster):
    c1, c2 = nodes = cluster.add("c1 c2", advertise_addr="172.17.0.2", retry_join=[])
    for node in nodes:
        node.start()
    assert "set advertise_addr to" in c2.http("PUT", f"agent/join/{c1.ip}").text
    assert "both advertise 172.17.0.2:8301" in str(c2.get("agent/doctor"))


def test_datacenter_with_the_address_of_the_local_server_is_unreachable(cluster):
    s1, t1 = nodes = cluster.add("s1 t1", advertise_addr_wan="10.1.0.1")
    s1.settings["retry_join_wan"] = []
    for node in nodes:
        node.start()
    cluster.advance(6)
    assert s1.dns("consul.service.dc2") == clients.SERVFAIL
    assert all("set advertise_addr_wan" in str(node.get("agent/doctor")) for node in nodes)

    del t1.settings["advertise_addr_wan"]
    t1.restart()
    cluster.wait_until(lambda: s1.dns("consul.service.dc2") == ("NOERROR", [8300]))
    assert not any("advertise" in str(node.doctor()) for node in nodes)


def test_new_host_joins_at_the_address_of_a_dead_host_that_has_not_failed_yet(cluster):
    s1, c1 = cluster.start("s1 c1")
    [c2] = cluster.add("c2", retry_join=[])
    c1.power_off()
    del network.hosts[c1.ip]
    c2.change_address(c1.ip)
    c2.start()
    c2.put(f"agent/join/{s1.ip}")
    assert c2.members() == ["c1", "c2", "s1"]

    cluster.wait_until(lambda: s1.members(FAILED))
    assert "Another member now has its address" in str(s1.get("agent/doctor"))


def test_servers_that_swap_addresses_report_no_conflict(cluster):
    s1, s2, s3, t1 = cluster.start("s1 s2 s3 t1")
    first, second = s2.ip, s3.ip
    s2.power_off()
    s3.power_off()
    for node, ip in (s2, "10.1.0.99"), (s3, first), (s2, second):
        node.change_address(ip)
    s2.start()
    s3.start()
    for target in s1.ip, s2.ip, f"{t1.ip}?wan=1", f"{s2.ip}?wan=1":
        s3.put(f"agent/join/{target}")
    cluster.wait_until(lambda: t1.http("PUT", "kv/color?dc=dc1", "green").status == 200)
    assert not any("both advertise" in line for line in cluster.log.lines)


def test_datacenters_may_have_the_same_private_address(cluster):
    s1, t1 = nodes = cluster.add("s1 t1", advertise_addr="172.17.0.2", retry_join=[])
    for node in nodes:
        node.settings["advertise_addr_wan"] = node.ip
        node.start()
    t1.put(f"agent/join/{s1.ip}?wan=1")
    cluster.wait_until(lambda: s1.dns("consul.service.dc2") == ("NOERROR", [8300]))


def test_agents_share_an_ip_address_on_different_ports(cluster):
    c1, c2 = nodes = cluster.add("c1 c2", advertise_addr="172.17.0.2", retry_join=[])
    c2.settings["ports"] = {"serf_lan": 9301}
    for node in nodes:
        node.start()
    assert c2.http("PUT", f"agent/join/{c1.ip}:8301").status == 200


@pytest.mark.parametrize("end", ["stop", "power_off"])
def test_server_with_a_new_name_and_address_is_federated_within_seconds(cluster, end):
    s1, t1 = cluster.start("s1 t1")
    getattr(t1, end)()
    t1.settings["node_name"] = "recreated"
    t1.change_address("10.2.0.22")
    t1.start()
    cluster.advance(8)
    assert s1.put("kv/color?dc=dc2", "green")
    assert t1.put("kv/color?dc=dc1", "green")


def start_copy(cluster, original, name, **settings):
    [copy] = cluster.add(name, **settings)
    copy.data_dir.mkdir()
    shutil.copy(original.data_dir / "node-id", copy.data_dir)
    copy.start()
    cluster.advance(10)
    return copy


def test_copy_of_a_server_stays_out_of_the_wan_pool_while_the_original_restarts(cluster):
    s1, t1 = cluster.start("s1 t1")
    copy = start_copy(cluster, t1, "t2", retry_join=[], bootstrap_expect=3, retry_interval_wan="1s")
    t1.stop()
    cluster.advance(8)
    assert s1.members(wan=True) == ["s1.dc1", "t1.dc2"]
    assert "move its raft/ away" in str(copy.get("agent/doctor"))


def test_server_reports_a_copy_after_the_original_has_left(cluster):
    s1, c1 = cluster.start("s1 c1")
    copy = start_copy(cluster, c1, "c2")
    c1.leave()
    cluster.wait_until(lambda: "delete serf/duplicate-of.json" in str(s1.get("agent/doctor")))

    (copy.data_dir / "serf/duplicate-of.json").unlink()
    copy.restart()
    cluster.wait_until(lambda: "c2" in s1.members())
    assert "duplicate-of" not in str(s1.get("agent/doctor"))


def test_doctor_advises_restoring_the_node_id_of_a_renamed_single_server(cluster):
    [s1] = cluster.start("s1")
    s1.stop()
    file = s1.data_dir / "node-id"
    node_id = file.read_text()
    file.unlink()
    s1.settings["node_name"] = "recreated"
    s1.start()
    cluster.advance(20)
    assert f"write {node_id} to the node-id" in s1.get("agent/doctor")["Details"][0]["Advice"]

    file.write_text(node_id)
    s1.restart()
    cluster.wait_until(cluster.leader)
