"""The servers that a request is sent to."""

import pytest

from svcmesh.cluster.wan.errors import LocalServersError
from svcmesh.cluster.wan.routing import Router


async def test_local_server_without_a_path_is_tried_last_only_for_that_datacenter():
    router = Router(
        datacenter="dc1",
        node_name="c",
        own_servers=lambda: [("a", 1), ("b", 1)],
        servers_in_wan=tuple,
        topology=None,
    )
    first, second = router.next_hops("dc2")
    router.note_no_path(first, "Dc2")
    assert (router.next_hops("DC2"), router.next_hops("dc3")) == ([second, first], [first, second])


async def test_server_without_a_wan_port_gets_only_requests_for_the_local_datacenter():
    def hosts(datacenter):
        return {to.address[0] for to in router.next_hops(datacenter)}

    alive = [("lan", 8300), ("wan", 8300)]
    router = Router(
        datacenter="dc1",
        node_name="c",
        own_servers=lambda: alive,
        servers_in_wan=lambda: [("wan", 8300)],
        topology=None,
    )
    assert (hosts("DC1"), hosts("dc2")) == ({"lan", "wan"}, {"wan"})
    alive.pop()
    with pytest.raises(LocalServersError):
        hosts("dc2")
