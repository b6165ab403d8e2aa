"""xDS endpoints follow routing policies."""

import asyncio

import pytest

from svcmesh.catalog.records import HealthStatus, ServiceRecord
from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.integrations.xds.messages import assignment_of, endpoint, locality
from tests.svcmesh.integrations.xds.assignments import assignment
from tests.svcmesh.integrations.xds.service_endpoints import following
from tests.svcmesh.routing.fakes import delete_policy
from tests.svcmesh.routing.world import World, in_world

A, B, C = (f"10.1.0.{number}" for number in range(1, 4))


def plain(name: str, *addresses: str, datacenter: str = "dc1", weight: int = 1) -> bytes:
    return assignment(name, locality(datacenter), [endpoint(one, 80, weight) for one in addresses])


@in_world
async def test_each_target_is_a_locality_and_endpoints_have_the_srv_weights(world: World) -> None:
    world.add(A, "canary")
    world.add(B)
    world.add(C, weight_passing=3)
    # A second instance at the canary's address would make clients reject all endpoints.
    world.put(1, ServiceRecord("twin", "web", (), 80, A))
    subject = following(world.view, router=world.router)
    routed, direct = (subject.follow(name, lambda _: None) for name in ("web", "web.service.dc1"))
    await asyncio.sleep(0.2)
    before = routed.packed, direct.packed
    world.policy("web", "canary.web=20", "web=80")
    await asyncio.sleep(0.2)
    assert routed.packed == assignment_of(
        "web",
        [
            (locality("dc1", "canary.web", 20), [endpoint(A, 80, 21845)]),
            (locality("dc1", "web", 80), [endpoint(B, 80, 21845), endpoint(C, 80, 65535)]),
        ],
    )
    assert direct.packed == before[1]
    delete_policy(world.view, "web")
    await asyncio.sleep(0.2)
    assert routed.packed == before[0]
    await subject.close()


@in_world
async def test_alias_follows_the_health_of_its_target_and_fails_over(world: World) -> None:
    world.add(A, name="orders")
    world.policy("shop", "orders=1", Failover=["web.service.dc2"], FailOpen=True)
    subject = following(world.view, router=world.router)
    followed = subject.follow("shop", lambda _: None)
    for change, expected in (
        (lambda: None, plain("shop", A)),
        (lambda: world.check("critical", A), plain("shop", "10.0.0.1", datacenter="dc2", weight=5)),
        (lambda: world.there.check(HealthStatus.CRITICAL), plain("shop", A)),
    ):
        change()
        await asyncio.sleep(1.5)
        assert followed.packed == expected
    await subject.close()


@in_world
async def test_default_policy_changes_only_a_name_without_healthy_instances(world: World) -> None:
    world.add(A)
    subject = following(world.view, router=world.router)
    followed = subject.follow("web", lambda _: None)
    for change, expected in (
        (lambda: None, plain("web", A)),
        (lambda: world.policy("*", NearestN=1), plain("web", A)),
        (lambda: world.check("critical", A), plain("web", "10.0.0.1", datacenter="dc2", weight=5)),
        (lambda: delete_policy(world.view, "*"), plain("web", datacenter="dc1")),
    ):
        change()
        await asyncio.sleep(1.5)
        assert followed.packed == expected
    await subject.close()


@pytest.mark.parametrize("name", ["web", "web.service.dc1", "alias"])
@in_world
async def test_endpoints_follow_a_suspicion_and_its_end(world: World, name: str) -> None:
    world.node(2)
    world.add(A)
    world.add(B, node=2)
    world.policy("alias", "web=1")
    subject = following(world.view, router=world.router)
    followed = subject.follow(name, lambda _: None)
    for is_suspected, expected in (False, (A, B)), (True, (A,)), (False, (A, B)):
        world.view.suspects.update("n2", is_suspected=is_suspected)
        await asyncio.sleep(0.5)
        assert followed.packed == plain(name, *expected)
    await subject.close()


@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize(("warned", "expected"), [((), {A, B}), ((A,), {B}), ((A, B), {A, B})])
@in_world
async def test_instance_with_weight_0_is_an_endpoint_only_if_all_have_that_weight(
    world: World, is_split: bool, warned: tuple[str, ...], expected: set[str]
) -> None:
    world.add(A, weight_warning=0)
    world.add(B, weight_warning=0)
    world.check("warning", *warned)
    if is_split:
        world.add(C, "canary")
        world.policy("web", "canary.web=20", "web=80")
    subject = following(world.view, router=world.router)
    followed = subject.follow("web", lambda _: None)
    await asyncio.sleep(0.2)
    assert {one for one in (A, B) if one.encode() in followed.packed} == expected
    await subject.close()


@in_world
async def test_name_without_instances_keeps_asking_under_the_default_policy(world: World) -> None:
    world.policy("*", NearestN=1)
    world.there.failure = UnreachableError()
    subject = following(world.view, router=world.router)
    followed = subject.follow("web", lambda _: None)
    await asyncio.sleep(5)
    assert followed.packed == plain("web", datacenter="dc1")
    world.there.failure = None
    await asyncio.sleep(60)
    assert followed.packed == plain("web", "10.0.0.1", datacenter="dc2", weight=5)
    await subject.close()
