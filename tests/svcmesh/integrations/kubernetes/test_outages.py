"""Instances outlast an outage of the API server, and the agent catches up afterward."""

import asyncio

import pytest

from svcmesh.integrations.kubernetes.api import ApiError
from tests.svcmesh.integrations.kubernetes.objects import endpoint_slice, pod, service
from tests.svcmesh.integrations.kubernetes.world import World, in_world

WEB = service(name="web"), endpoint_slice("web", pod("10.1.0.1"))


@in_world
async def test_instances_stay_during_an_outage_and_only_differences_follow(world: World) -> None:
    await world.apply(*WEB, service("old", name="old"), endpoint_slice("old", pod("10.1.1.1")))
    agent = await world.start()
    index = agent.view.service("web")[0].modify_index
    agent.api.fail()
    await world.delete(service("old"))
    await asyncio.sleep(3600)
    assert (agent.publishers(), agent.publishers("old")) == ({"k1"}, {"k1"})
    assert agent.health("kubernetes-sync") == {"": "warning"}
    assert agent.sync.failures == {
        "kubernetes.server": "cannot watch services, endpointslices, nodes: connection refused"
    }
    agent.api.recover()
    await asyncio.sleep(3)
    assert (agent.records("old"), agent.sync.failures) == ([], {})
    assert agent.health("kubernetes-sync") == {"": "passing"}
    assert agent.view.service("web")[0].modify_index == index


@in_world
async def test_nothing_is_published_until_all_three_resources_are_listed(world: World) -> None:
    await world.apply(*WEB)
    agent = world.join("k1")
    agent.api.errors["nodes"] = ApiError("forbidden", status=403)
    await agent.watch("", "", None)
    await asyncio.sleep(30)
    assert agent.view.service_tags() == {}
    assert agent.sync.failures == {"kubernetes.server": "cannot watch nodes: forbidden"}
    agent.api.recover()
    await asyncio.sleep(5)
    assert agent.publishers() == {"k1"}


@pytest.mark.parametrize(
    ("status", "lists"), [(410, True), (0, True), (500, True), (401, False), (429, False)]
)
@in_world
async def test_brief_error_is_not_reported_and_lists_again_unless_a_rejection(
    world: World, status: int, lists: bool
) -> None:
    await world.apply(*WEB)
    agent = await world.start()
    index = agent.view.index
    agent.api.fail(ApiError("failed", status=status))
    await asyncio.sleep(0.1)
    agent.api.recover()
    agent.api.requests.clear()
    await asyncio.sleep(60)
    assert (("list", "services") in agent.api.requests, agent.view.index) == (lists, index)


@pytest.mark.parametrize(("retry_after_s", "attempts"), [(0, 30), (4, 15), (30, 2), (3600, 1)])
@in_world
async def test_retry_after_is_honored_for_up_to_a_minute(world, retry_after_s, attempts) -> None:
    agent = await world.start()
    agent.api.fail(ApiError("slow down", status=429, retry_after_s=retry_after_s))
    await asyncio.sleep(20.1)
    agent.api.requests.clear()
    await asyncio.sleep(60)
    assert agent.api.requests.count(("watch", "nodes")) == attempts


@in_world
async def test_watch_that_ends_immediately_is_an_outage(world: World, monkeypatch) -> None:
    monkeypatch.setattr("tests.svcmesh.integrations.kubernetes.world.WATCH_S", 0.01)
    agent = await world.start()
    await asyncio.sleep(10)
    assert "ended the watch immediately" in agent.sync.failures["kubernetes.server"]
    assert agent.api.requests.count(("watch", "nodes")) < 10


@in_world
async def test_instances_are_critical_after_max_stale_but_not_when_idle(world: World) -> None:
    await world.apply(*WEB)
    agent = await world.start("k1", 'max_stale = "30s"')
    await asyncio.sleep(300)
    agent.api.fail(ApiError("no response", silent_s=15))
    await asyncio.sleep(14.9)
    assert agent.health() == {"10.1.0.1": "passing"}
    await asyncio.sleep(0.2)
    assert agent.health() == {"10.1.0.1": "critical"}
    assert "max_stale" in agent.view.service_checks("web")[0].record.output
    agent.api.recover()
    await asyncio.sleep(3)
    assert agent.health() == {"10.1.0.1": "passing"}


@in_world
async def test_max_stale_counts_from_the_first_watch_of_the_current_outage(world: World) -> None:
    await world.apply(*WEB)
    agent = await world.start("k1", 'max_stale = "30s"')
    agent.api.fail()
    await asyncio.sleep(20)
    agent.api.recover()
    await asyncio.sleep(20)
    agent.api.errors["nodes"] = ApiError("forbidden", status=403)
    world.wake_watches()
    await asyncio.sleep(20)
    agent.api.fail()
    await asyncio.sleep(9.9)
    assert agent.health() == {"10.1.0.1": "passing"}
    await asyncio.sleep(0.2)
    assert agent.health() == {"10.1.0.1": "critical"}


@in_world
async def test_first_list_is_awaited_beyond_max_stale(world: World) -> None:
    await world.apply(*WEB)
    agent = world.join("k1")
    agent.api.fail()
    await agent.watch('max_stale = "5s"', "", None)
    await asyncio.sleep(60)
    agent.api.recover()
    await asyncio.sleep(5)
    assert agent.health() == {"10.1.0.1": "passing"}
