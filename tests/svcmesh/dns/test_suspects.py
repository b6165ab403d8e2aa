"""DNS omits the instances on nodes with a confirmed suspicion."""

import pytest

from dnsserver.directory.pool import DIRECT_MAX, ServicePool, address_encoding
from dnsserver.wire.records import A
from svcmesh.catalog.records import HealthStatus, MeshServiceRecord, NodeId
from svcmesh.catalog.replica.changes import NodeHealthChanged
from tests.svcmesh.routing.world import World, in_world


def spread(world: World, *numbers: int, tag: str = "", zone: str = "") -> None:
    """Register an instance of web with the address 10.0.0.N on each node nN."""
    for number in numbers:
        world.node(number, *(("eu", zone) if zone else ()))
        world.add(f"10.0.0.{number}", *filter(None, [tag]), node=number)


def suspect(world: World, *numbers: int, is_suspected: bool = True) -> None:
    for number in numbers:
        world.view.suspects.update(f"n{number}", is_suspected=is_suspected)


def addresses(*numbers: int) -> str:
    return " ".join(f"10.0.0.{number}" for number in numbers)


@pytest.mark.parametrize("name", ["web", "blue.web", "web.service.svcmesh."])
@pytest.mark.parametrize("has_policy", [False, True])
@in_world
async def test_cached_response_follows_a_suspicion_and_its_end(
    world: World, name: str, has_policy: bool
) -> None:
    spread(world, 2, 3, 4, tag="blue")
    if has_policy:
        world.policy("web", FailOpen=True)
    assert await world.answer(name) == addresses(2, 3, 4)
    suspect(world, 3)
    assert await world.answer(name) == addresses(2, 4)
    assert sorted(await world.srv_weights("_web._tcp")) == addresses(2, 4).split()
    suspect(world, 3, is_suspected=False)
    assert await world.answer(name) == addresses(2, 3, 4)


@in_world
async def test_nothing_is_omitted_if_more_than_half_is_suspected(world: World) -> None:
    spread(world, 2, 3, 4, 5)
    suspect(world, 2, 3)
    assert await world.answer() == addresses(4, 5)
    suspect(world, 4)
    assert await world.answer() == addresses(2, 3, 4, 5)
    world.view.apply(NodeHealthChanged(NodeId("n2"), is_alive=False))
    assert await world.answer() == addresses(3, 4, 5)


@in_world
async def test_catalog_changes_apply_during_a_suspicion(world: World) -> None:
    spread(world, 2, 3)
    suspect(world, 3)
    assert await world.answer() == addresses(2)
    spread(world, 4)
    world.add("10.0.0.9", node=3)
    assert await world.answer() == addresses(2, 4)
    world.check(HealthStatus.CRITICAL, "10.0.0.2", node=2)
    assert await world.answer() == addresses(3, 4, 9)


@in_world
async def test_address_stays_if_an_instance_on_another_node_has_it_too(world: World) -> None:
    spread(world, 2, 3, 4)
    world.add("10.0.0.3", node=4)
    suspect(world, 3)
    assert await world.answer() == addresses(2, 3, 4)


@in_world
async def test_names_with_a_datacenter_are_affected_but_node_names_are_not(world: World) -> None:
    spread(world, 2, 3)
    suspect(world, 3)
    assert await world.answer() == addresses(2)
    assert await world.answer("web.service.dc1.consul.") == addresses(2)
    assert await world.answer("n3.node.consul.") == "10.9.0.3"


@in_world
async def test_cached_connect_name_follows_a_suspicion(world: World) -> None:
    for number in (2, 3):
        world.node(number)
        address = addresses(number)
        world.put(number, MeshServiceRecord("db", "db", (), 80, address, stands_for="db"))
    assert await world.answer("db.connect.consul.") == addresses(2, 3)
    suspect(world, 3)
    assert await world.answer("db") == addresses(2)
    assert await world.answer("db.connect.consul.") == addresses(2)


@in_world
async def test_setting_takes_effect_during_a_suspicion(world: World) -> None:
    spread(world, 2, 3, 4, 5)
    suspect(world, 2)
    world.reconfigure(omits_suspects=False)
    suspect(world, 3)
    assert await world.answer() == addresses(2, 3, 4, 5)
    world.reconfigure(omits_suspects=True)
    assert await world.answer() == addresses(4, 5)


@in_world
async def test_suspicion_changes_neither_the_step_nor_the_zone(world: World) -> None:
    spread(world, 1, 2, zone="a")
    spread(world, 3, 4, zone="b")
    world.add("10.0.1.1", name="spare")
    world.policy("web", Prefer="zone", MinHealthy=2, Failover=["spare"])
    suspect(world, 2, 3, 4)
    assert await world.answer() == addresses(1)
    assert await world.step() == "targets"


@in_world
async def test_each_target_keeps_its_share_and_half_of_its_instances(world: World) -> None:
    spread(world, 2, tag="canary")
    spread(world, 3, 4, 5)
    world.policy("web", "canary.web=1", "web=2")
    suspect(world, 2, 3)
    assert set(await world.answers(100)) == {addresses(2), addresses(4, 5)}
    assert await world.srv_weights() == dict.fromkeys(addresses(2, 4, 5).split(), 65_535)


@in_world
async def test_large_service_is_encoded_once_for_all_suspicions(world: World) -> None:
    spread(world, 2, 3)
    for number in range(DIRECT_MAX):
        world.add(f"10.1.{number >> 8}.{number & 255}")
    suspect(world, 2)
    await world.ask()
    suspect(world, 3)
    whole = world.directory.service("web", None)
    assert isinstance(whole, ServicePool)
    remaining = world.directory.without_suspects(whole)
    assert remaining.has_row(address_encoding(A, 0))
    assert len(remaining.address_row(A, 0)) == DIRECT_MAX
    assert len(whole.address_row(A, 0)) == DIRECT_MAX + 2


@pytest.mark.parametrize("has_policy", [False, True])
@in_world
async def test_last_address_of_a_family_is_not_omitted(world: World, has_policy: bool) -> None:
    spread(world, 2, 3, 4, 5)
    world.add("fd00::2", node=2)
    if has_policy:
        world.add("fd00::9", name="other")
        world.policy("web", "web=1", "other=1")
    suspect(world, 2)
    assert await world.answer() == addresses(3, 4, 5)
    assert "fd00::2" in await world.answers(50, type_="AAAA")
    assert "fd00::2" not in [str(one.rdata) for one in (await world.ask(type_="SRV")).ar]
