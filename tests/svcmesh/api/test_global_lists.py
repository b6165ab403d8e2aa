"""Endpoints that cover all datacenters."""

import pytest

from tests.svcmesh.api.client import serving
from tests.svcmesh.api.fakes import FakeAgent, config


@pytest.mark.parametrize("path", ["/v1/operator/usage?global", "/v1/catalog/services?global"])
async def test_global_list_fails_while_the_other_datacenters_are_unknown(path: str) -> None:
    agent = FakeAgent(config(server=True))
    async with serving(agent) as client:
        agent.readiness.knows_datacenters = lambda: False
        answer = await client.get(path)
        assert (answer.status, "not known yet" in answer.text) == (500, True)
