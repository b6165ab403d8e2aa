"""How long a template's blocking queries wait."""

import asyncio

import pytest

from svcmesh.integrations.templates.dependencies import Dependency, DependencyCache
from svcmesh.integrations.templates.service_list import SERVICES_PATH
from tests.support.virtual import in_virtual_time
from tests.svcmesh.integrations.templates.fake_agent import Agent


@pytest.mark.parametrize(("count", "wait"), [(2, "55s"), (300, "60s"), (1600, "300s")])
@in_virtual_time
async def test_wait_grows_with_the_number_of_queries_except_for_the_list_of_services(count, wait):
    agent = Agent(services={}, web=[])
    cache = DependencyCache(agent, on_change=lambda: None)
    cache.get(Dependency(SERVICES_PATH))
    for number in range(count - 1):
        cache.get(Dependency("/v1/health/service/web", (("tag", str(number)),)))
    await asyncio.sleep(1)
    cache.retain_only()
    assert agent.waits == {SERVICES_PATH: "55s", "/v1/health/service/web": wait}
