"""The servers that a request is sent to, and those that are connected in advance."""

from types import SimpleNamespace

import pytest

from svcmesh.cluster.wan.routing import WARM_SERVERS, Router


@pytest.mark.parametrize(
    ("down_count", "warm_count"), [(WARM_SERVERS - 1, WARM_SERVERS), (WARM_SERVERS, 5)]
)
async def test_farther_servers_are_connected_only_if_the_nearest_are_down(down_count, warm_count):
    servers = [SimpleNamespace(address=("x", port)) for port in range(5)]
    topology = SimpleNamespace(datacenters=lambda: ["DC1", "dc2"], servers=lambda _: servers)
    router = Router(datacenter="dc1", node_name="s", own_servers=tuple, topology=topology)
    assert router.nearest(lambda hops: hops[:down_count]) == router.next_hops("dc2")[:warm_count]


async def test_local_server_without_a_path_is_tried_last_only_for_that_datacenter():
    router = Router(
        datacenter="dc1", node_name="c", own_servers=lambda: [("a", 1), ("b", 1)], topology=None
    )
    first, second = router.next_hops("dc2")
    router.note_no_path(first, "Dc2")
    assert (router.next_hops("DC2"), router.next_hops("dc3")) == ([second, first], [first, second])
