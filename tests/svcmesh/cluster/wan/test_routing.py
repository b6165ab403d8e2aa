"""The servers that a request is sent to."""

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
