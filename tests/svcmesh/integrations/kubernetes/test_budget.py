"""Kubernetes instances stay within the host's byte budget, which limits only growth."""

import asyncio

from svcmesh.integrations.kubernetes.publisher import RETRY_S
from tests.svcmesh.integrations.kubernetes.objects import endpoint_slice, pod, service
from tests.svcmesh.integrations.kubernetes.publishing import WEB, pods, problem
from tests.svcmesh.integrations.kubernetes.world import in_world

LARGE = service(name="web", tags="t" * 4500)
"""Each instance takes almost 10,000 bytes, because its check has the tags too."""


def set_budget(agent, size_bytes):
    agent.catalog.admission.set_budgets(host_bytes=size_bytes, external_bytes=size_bytes)


@in_world
async def test_larger_tags_get_only_the_instances_that_fit_until_the_budget_is_raised(world):
    await world.apply(WEB[0], pods("web", 10))
    agent = await world.start()
    set_budget(agent, 35_000)
    await world.apply(LARGE)
    assert len(agent.records()) == 3
    assert "limits.catalog_max_host_size" in problem(agent)
    set_budget(agent, 200_000)
    await asyncio.sleep(RETRY_S + 1)
    assert (len(agent.records()), agent.sync.failures) == (10, {})


@in_world
async def test_standby_takes_over_no_more_than_its_budget(world):
    active, standby = await world.start("k1"), await world.start("k2")
    set_budget(standby, 35_000)
    await world.apply(LARGE, pods("web", 2))
    await world.apply(pods("web", 10))
    await world.kill(active.name)
    world.isolate(active.name)
    await asyncio.sleep(RETRY_S + 1)
    assert [row.node.name for row in standby.view.service("web")].count("k2") == 3


@in_world
async def test_exceeded_budget_hides_no_replaced_pod_or_failure_and_empties_no_service(world):
    await world.apply(WEB[0], pods("web", 2))
    agent = await world.start()
    set_budget(agent, 1)
    await world.apply(endpoint_slice("web", pod("10.1.0.1", ready=False), pod("10.1.100.100")))
    assert agent.health() == {"10.1.0.1": "critical", "10.1.100.100": "passing"}
    await world.apply(LARGE)
    assert agent.health() == {"10.1.100.100": "passing"}
