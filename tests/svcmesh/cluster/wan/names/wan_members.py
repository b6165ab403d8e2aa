"""WAN members that belong to different clusters."""

from dataclasses import replace

from gossip.types import Address
from svcmesh.cluster.common.tags import STORE_TAG, wan_tags
from svcmesh.cluster.wan.topology import wan_servers
from tests.svcmesh.cluster.lan.fake_gossip import member


def server(number, cluster, datacenter="dc1", **fields):
    tags = {"dc": datacenter, "id": str(number), "port": "8300", STORE_TAG: f"1:{cluster}"}
    found = member(f"s{number}.{datacenter}", svcmesh="1.9.0", **wan_tags(tags))
    return replace(found, address=Address(f"10.0.0.{number}", 8302), **fields)


def listed(*members):
    return wan_servers(members, lambda _: None, here=None)
