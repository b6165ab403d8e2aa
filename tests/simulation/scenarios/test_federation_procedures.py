"""The procedures of datacenters.md, through the requests that their commands send."""

import pytest

from tests.simulation.clients import NXDOMAIN
from tests.simulation.scenarios.gossip_keys import NEW, OLD, keys, rotate

pytestmark = pytest.mark.slow

WEB, FOUND = [{"name": "web", "port": 80}], ("NOERROR", [80])


def remove_join_addresses(*servers):
    for server in servers:
        server.settings["retry_join_wan"] = []
        server.reload()


def revoke_replication_token(primary, secondary):
    secret = secondary.settings["acl"]["tokens"]["replication"]
    accessor = primary.http("GET", "acl/token/self", token=secret).json["AccessorID"]
    primary.delete(f"acl/token/{accessor}")
    assert primary.http("GET", "acl/tokens", token=secret).status == 403


def test_join_datacenters_that_have_different_gossip_keys(cluster):
    [s1] = cluster.start("s1", encrypt=NEW, services=WEB)
    t1, t2 = cluster.start_unrelated("t1 t2", encrypt=OLD)

    rotate(t1, OLD, NEW, "?wan")
    t1.put(f"agent/join/{s1.ip}?wan=1")
    cluster.wait_until(lambda: t2.dns("web.service.dc1") == FOUND)

    t1.settings["encrypt_wan"] = NEW
    t1.restart()
    assert (t1.dns("web.service.dc1"), keys(t1)) == (FOUND, [[NEW], [OLD]])


def test_retire_a_datacenter(cluster):
    s1, t1, t2, d1 = cluster.start("s1 t1 t2 d1", secure=True, services=WEB)

    remove_join_addresses(s1)
    for node in d1, t2, t1:
        assert node.leave() == 0
    revoke_replication_token(s1, t1)

    for event in (lambda: None), s1.restart:
        event()
        cluster.wait_until(lambda: s1.dns("web.service.dc2") == NXDOMAIN)
        assert (s1.get("catalog/datacenters"), s1.doctor()) == (["dc1"], [])


@pytest.mark.parametrize("secure", [False, True])
def test_detach_a_datacenter_that_keeps_running(cluster, secure):
    s1, s2, t1, t2 = servers = cluster.start("s1 s2 t1 t2", secure=secure, services=WEB)

    remove_join_addresses(*servers)
    cluster.isolate(t1, t2)
    cluster.wait_until(lambda: len(s1.members(wan=True) + t1.members(wan=True)) == 4, within_s=300)
    for node, other in (s1, t1), (s1, t2), (t1, s1), (t1, s2):
        node.put(f"agent/force-leave/{other.name}.{other.datacenter}?wan=1&prune=1")
    cluster.advance(15)
    cluster.heal()
    if secure:
        revoke_replication_token(s1, t1)

    cluster.advance(70)
    s2.restart()
    t2.restart()
    cluster.advance(40)
    for node in servers:
        assert node.get("catalog/datacenters") == [node.datacenter]
        assert node.dns("web.service").code == "NOERROR"
    assert "dc2" not in str(s1.doctor())
    if secure:
        assert t1.put("acl/token", {"Local": True})
        intention = "connect/intentions/exact?source=web&destination=db", {"Action": "allow"}
        for write in ("acl/token", {}), ("acl/policy", {"Name": "new"}), intention:
            assert t1.http("PUT", *write).status == 500
