"""When `?merge-central-config` depends on the servers' config entries."""

import asyncio
from unittest.mock import AsyncMock

from svcmesh.catalog.records import MeshServiceRecord, ServiceRecord
from svcmesh.mesh.state import MeshUnknownError
from tests.svcmesh.api.direct import DirectApi
from tests.virtual import in_virtual_time

WEB = "/v1/health/service/web?merge-central-config"


@in_virtual_time
async def test_only_a_list_that_has_a_proxy_after_the_sync_needs_the_config_entries(agent):
    api = DirectApi(agent)
    agent.mesh.known.use = AsyncMock(side_effect=MeshUnknownError("no mesh state"))
    agent.put_own(ServiceRecord("plain", "web"))
    assert (await api.get(WEB)).status == 200

    agent.is_ready = False
    query = api.get(WEB)
    await asyncio.sleep(1)
    agent.put_own(MeshServiceRecord("proxy", "web", proxy='{"DestinationServiceName": "db"}'))
    agent.is_ready = True
    assert (await query).text == "no mesh state"
