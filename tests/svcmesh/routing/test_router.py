"""Routing for callers of the HTTP API, and the status that describes the result."""

import asyncio

import pytest

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.rules import parse_policy
from svcmesh.catalog.records import NodeId, NodeRecord
from svcmesh.catalog.view.view import CatalogView
from svcmesh.lib.loop.time_slicing import TimeSlicer
from svcmesh.routing import router
from svcmesh.routing.evaluation import stages_of
from svcmesh.routing.router import UNRESTRICTED, Caller
from svcmesh.routing.selectors import Client, locate_client
from svcmesh.routing.status import instances_json, status_json
from tests.svcmesh.routing.world import World, in_world


async def route(world: World, caller: Caller | None = None):
    return await world.router.route(world.view.routing.get("web"), caller or UNRESTRICTED)


async def targets(world: World, *keys: str) -> list[tuple]:
    status = await status_json(world.router, await route(world), EVERYTHING)
    listed = [target for stage in status["Stages"] for target in stage["Targets"]]
    return [tuple(target[key] for key in keys) for target in listed]


async def reasons(world: World) -> dict[str, str]:
    listed = await instances_json(world.view, await route(world), EVERYTHING)
    return {one["Address"]: one["Reason"] for one in listed}


@in_world
async def test_status_has_the_shares_after_the_stages_have_left_the_cache(world: World):
    world.add("10.0.0.1")
    world.policy("web", "web=1")
    routed = await route(world)
    stages_of.cache_clear()  # As in a list with more policies than the cache holds.
    (stage,) = (await status_json(world.router, routed, EVERYTHING))["Stages"]
    assert [(one["Share"], one["Selected"]) for one in stage["Targets"]] == [(1.0, 1)]


@in_world
async def test_list_of_policies_waits_for_a_limited_number_at_a_time(world: World, monkeypatch):
    monkeypatch.setattr(router, "CONCURRENT_MAX", 2)
    names = [f"p{number}" for number in range(5)]
    for name in names:
        world.policy(name, f"{name}.service.dc2=1")
    finish, running, most = router._Evaluation.finish, set(), 0

    async def counted(evaluation):
        nonlocal most
        running.add(evaluation)
        most = max(most, len(running))
        routed = await finish(evaluation)
        running.remove(evaluation)
        return routed

    monkeypatch.setattr(router._Evaluation, "finish", counted)
    results = await world.router.route_all([*map(world.view.routing.get, names)], UNRESTRICTED)
    assert ([one.policy.id for one in results], most) == (names, 2)


@in_world
async def test_remote_result_is_not_reused_after_the_tokens_permissions_change(world: World):
    world.policy("web", "web.service.dc2=1")

    async def fetches(rules: str) -> int:
        await route(world, Caller("", Authorizer(parse_policy(rules).rules), token="t"))
        return sum(body[3] == 0.0 for _, body in world.there.calls)

    wide, narrow = 'service_prefix "" { policy = "read" }', 'service "web" { policy = "read" }'
    assert [await fetches(rules) for rules in (wide, wide, narrow)] == [1, 1, 2]


@in_world
async def test_agent_prefers_its_own_node_among_those_that_share_an_address(world: World):
    for number in (0, 2):
        world.node(number)
        world.put(number, NodeRecord(f"n{number}", "10.9.0.1", "dc1"))
    assert locate_client(world.view, "10.9.0.1").node == "n1"
    assert locate_client(world.view, "10.9.0.1", Client("n2")).node == "n2"
    assert locate_client(world.view, "10.9.0.1", Client("elsewhere")).node == "n1"
    assert locate_client(world.view, "127.0.0.1", Client("n2")).node == "n2"


def test_client_has_no_location_until_the_agents_own_node_is_in_the_catalog():
    view = CatalogView(local_node_id=NodeId("n1"), datacenter="dc1", index_start=1)
    assert locate_client(view, "") == Client()


@in_world
async def test_policy_is_found_only_by_a_token_that_can_read_its_service(world: World):
    world.policy("web")
    world.policy("db")
    authorizer = Authorizer(parse_policy('service "web" { policy = "read" }').rules)
    found = [world.router.policy(name, None, authorizer) for name in ("web", "db", "none")]
    assert found == [world.view.routing.get("web"), None, None]


@pytest.mark.parametrize("prefer", ["", "zone"])
@pytest.mark.parametrize(
    ("client", "change", "matters"),
    [
        ("10.9.0.2", lambda world: world.node(3), False),
        ("10.9.0.3", lambda world: world.node(3), True),
        ("10.9.0.2", lambda world: world.node(2, "eu", "b"), True),
        ("10.9.0.2", lambda world: world.put(2, NodeRecord("n2", "10.9.0.7", "dc1")), True),
        ("127.0.0.1", lambda world: world.node(1, "eu", "b"), True),
    ],
    ids=["other node", "new client", "client's zone", "client's address", "agent's zone"],
)
@in_world
async def test_node_wakes_a_watch_only_if_it_locates_the_client(
    world: World, prefer, client, change, matters
):
    world.node(2)
    world.policy("web", Prefer=prefer)
    woken = []
    topics = world.router.topics(world.view.routing.get("web"), client)
    world.view.watch(topics, lambda: woken.append(True))
    change(world)
    assert bool(woken) == bool(prefer and matters)


@in_world
async def test_asking_for_the_other_datacenters_fetches_them_in_the_background(world: World):
    assert not world.router.other_datacenters.names
    await asyncio.sleep(0.1)
    assert world.router.other_datacenters.names == ["dc2"]


@in_world
async def test_long_list_of_policies_lets_other_tasks_run(world: World, monkeypatch):
    monkeypatch.setattr(TimeSlicer, "should_pause", True)
    world.policy("web")
    other = asyncio.create_task(asyncio.sleep(0))
    await world.router.route_all(10 * [world.view.routing.get("web")], UNRESTRICTED)
    assert other.done()


@in_world
async def test_status_describes_each_target_by_itself(world: World):
    world.node(1, "eu", "a")
    world.node(2, "eu", "b")
    world.add("10.0.0.1", "v2")
    world.add("10.0.0.2")
    world.add("10.0.0.3", node=2)
    world.add("10.0.0.4", "v0")
    world.add("10.0.0.5", "v2", name="db")
    world.policy("web", "v0.web=0", "v2.web=1", "web=3", Prefer="zone", Failover=["db"], NearestN=1)
    await world.remote.refresh_others()
    assert await targets(world, "Name", "Tag", "Healthy", "Selected", "Share", "Scope") == [
        ("v0.web", "v0", 1, 0, 0.0, ""),
        ("v2.web", "v2", 1, 1, 0.25, "zone eu/a"),
        ("web", "", 2, 1, 0.75, "zone eu/a"),
        ("db", "", 1, 0, 0.0, ""),
        ("web.service.dc2", "", None, 0, 0.0, ""),
    ]
    assert await reasons(world) == {
        "10.0.0.1": "",
        "10.0.0.2": "",
        "10.0.0.3": "in zone eu/b",
        "10.0.0.4": "target v0.web has weight 0",
        "10.0.0.5": "failover db is not needed",
    }


@pytest.mark.parametrize("is_reachable", [True, False])
@in_world
async def test_status_marks_only_an_unreachable_datacenter(world: World, is_reachable: bool):
    world.there.silent = not is_reachable
    world.add("10.0.0.7")
    world.policy("web", "v2.web=1", Failover=["web.service.dc2"])
    assert await targets(world, "Unreachable") == [(False,), (not is_reachable,)]
    remote = {"10.0.0.1": ""} if is_reachable else {}
    assert await reasons(world) == {"10.0.0.7": "it belongs to no target", **remote}
