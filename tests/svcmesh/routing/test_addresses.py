"""An instance whose address DNS cannot return is skipped, so that it does not end a failover."""

import pytest

from svcmesh.catalog.records import Kind, NodeRecord, ServiceRecord, TaggedAddress
from svcmesh.routing.router import ANY_CLIENT
from tests.svcmesh.routing.world import World, in_world

STANDBY = "10.0.0.9"


def with_failover(world: World, *targets: str) -> None:
    world.add(STANDBY, name="standby")
    world.policy("web", *targets, Failover=["standby"])


async def step_for_any_client(world: World) -> str:
    return (await world.router.route(world.view.routing.get("web"), ANY_CLIENT)).decision.step


@in_world
@pytest.mark.parametrize(
    "address", ["10.0.0.1:80", "http://a", "[::1]", "10.0.0.1 ", "${IP}", "10.0.0.300", "a..b"]
)
async def test_unusable_address_is_returned_only_to_clients_that_accept_any(world: World, address):
    world.add(address, tagged_addresses={"wan": TaggedAddress("192.0.2.1", 80)})
    assert await world.answer() == "NXDOMAIN"
    with_failover(world)
    assert (await world.answer(), await world.step()) == (STANDBY, "failover")
    assert await step_for_any_client(world) == "targets"


@in_world
@pytest.mark.parametrize("address", ["pg_1.example.test.", "402817365519", "a=b.example.test"])
async def test_unusual_host_name_is_usable(world: World, address):
    world.add(address)
    with_failover(world)
    assert await world.answer() == address.removesuffix(".") + "."


@in_world
async def test_tagged_lan_address_makes_an_instance_usable(world: World):
    world.add("smb://nas", tagged_addresses={"lan_ipv4": TaggedAddress("10.0.0.8", 0)})
    with_failover(world)
    assert await world.answer() == "10.0.0.8"


@in_world
async def test_unusable_address_of_a_node_gives_no_cname(world: World):
    world.put(1, NodeRecord("n1", "smb://nas", "dc1"))
    world.add("")
    assert (await world.answer(), await world.answer("n1.node.consul.")) == ("NXDOMAIN", "NOERROR")


@in_world
async def test_unusable_address_in_another_datacenter_does_not_end_a_failover(world: World):
    world.there.put(Kind.SERVICE, "web-1", ServiceRecord("web-1", "web", (), 80, "10.2.0.1:80"))
    with_failover(world, "web.service.dc2=1")
    assert await world.answer() == STANDBY
    assert await world.answer("web.service.dc2.consul.") == "NXDOMAIN"
    assert await step_for_any_client(world) == "targets"
