"""A host that reuses a node name or an address does not harm the host that is running."""

import pytest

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
