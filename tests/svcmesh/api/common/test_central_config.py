"""When `?merge-central-config` needs the servers' config entries, and how it blocks."""

import asyncio
from functools import partial
from unittest.mock import AsyncMock

import pytest

from svcmesh.catalog.records import MeshServiceRecord, ServiceRecord
from svcmesh.lib.loop.watches import WatchRegistry
from svcmesh.mesh.state import MeshUnknownError
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.direct import DirectApi, now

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


@pytest.mark.parametrize(
    ("path", "body", "answered_at"),
    [
        ("agent/service/register", {"Name": "web"}, 0.01),
        ("config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}, 0.01),
        ("agent/service/register", {"Name": "db"}, 60),
    ],
)
@in_virtual_time
async def test_blocking_query_returns_as_soon_as_its_result_may_differ(path, body, answered_at):
    api = DirectApi()
    api.agent.put_own(ServiceRecord("plain", "web"))
    index = (await api.get(WEB)).index
    query = api.get(f"{WEB}&index={index}&wait=60s")
    await asyncio.sleep(0.01)
    await api.call("PUT", f"/v1/{path}", body)
    assert ((await query).index > index, now()) == (answered_at < 60, answered_at)


@in_virtual_time
async def test_blocking_query_returns_at_shutdown_and_cancels_its_watches(agent):
    api, mesh_watches = DirectApi(agent), WatchRegistry()
    agent.mesh.known.watch = partial(mesh_watches.watch, ["mesh"])
    query = api.get(f"{WEB}&index={(await api.get(WEB)).index}")
    await asyncio.sleep(1)
    assert (agent.view.watch_count, len(mesh_watches)) == (1, 1)
    api.endpoints.reads.close()
    assert ((await query).status, now()) == (200, 1)
    assert (agent.view.watch_count, len(mesh_watches)) == (0, 0)


@in_virtual_time
async def test_token_that_is_deleted_during_the_wait_gets_no_new_data():
    tokens = Tokens({"anonymous": "service:r:web"})
    api = DirectApi(agent_with_acls(tokens))
    query = api.get(f"{WEB}&index={(await api.get(WEB)).index}")
    await asyncio.sleep(1)
    tokens.by_secret = {}
    api.agent.put_own(ServiceRecord("plain", "web"))
    assert (await query).status == 403
