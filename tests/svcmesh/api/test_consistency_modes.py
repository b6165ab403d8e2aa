"""Endpoints that read a server's state directly wait as their consistency mode requires."""

import pytest

from svcmesh.store.results import ConsistencyMode, NoLeaderError
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent

CA = "/v1/connect/ca/configuration?"
FROM_REPLICA = [
    "/v1/connect/intentions/match?by=source&name=web&",
    "/v1/connect/intentions/check?source=web&destination=db&",
]


@pytest.mark.parametrize(
    "path",
    ["/v1/connect/intentions?", "/v1/config/service-defaults?", "/v1/kv/?keys&", CA, *FROM_REPLICA],
)
async def test_consistent_read_has_the_leader_confirmed(
    client: Client, agent: FakeAgent, path: str
) -> None:
    assert (await client.get(f"{path}consistent")).status == 200
    assert ConsistencyMode.CONSISTENT in agent.store.modes


async def test_ca_configuration_is_not_served_by_an_unconfirmed_leader(
    client: Client, agent: FakeAgent
) -> None:
    assert (await client.get(CA)).status == 200
    agent.store.failure = NoLeaderError()
    assert (await client.get(CA)).text == "No cluster leader"


@pytest.mark.parametrize("path", FROM_REPLICA)
async def test_intention_lookup_needs_no_leader_by_default(
    client: Client, agent: FakeAgent, path: str
) -> None:
    agent.store.failure = NoLeaderError()
    assert (await client.get(path)).status == 200
