"""A client agent's list of datacenters, which it fetches from a server."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest

from svcmesh.cluster.wan.summaries.listing import ListGlobalServices
from svcmesh.cluster.wan.topology import DcPlace, ListPlaces
from svcmesh.cluster.wan.wan_client import WanViaServers, offered
from svcmesh.net.rpc import RpcError


async def test_list_is_not_taken_from_a_server_whose_wan_join_is_pending() -> None:
    server = MagicMock(knows_datacenters=False, places=AsyncMock(return_value=[DcPlace("dc1", ())]))
    method = offered(server)[ListPlaces.METHOD]

    async def call(*_: object, timeout_s: float) -> object:
        return await method.handler(ListPlaces(), timeout_s)

    wan: Any = WanViaServers("dc1", MagicMock(), MagicMock(call=call))
    wan.servers = lambda _: [SimpleNamespace(address=("server", 8300))]
    await wan.places()
    is_known_at_first = wan.knows_datacenters
    server.knows_datacenters = True
    await wan.places()
    assert (is_known_at_first, wan.knows_datacenters) == (False, True)


async def test_server_whose_wan_join_is_pending_lists_no_global_services() -> None:
    method = offered(MagicMock(knows_datacenters=False, services=AsyncMock()))[
        ListGlobalServices.METHOD
    ]
    with pytest.raises(RpcError, match="has not reached"):
        await method.handler(ListGlobalServices(), 1.0, None)


async def test_restarted_server_lists_the_datacenters_that_it_remembers() -> None:
    places = [DcPlace("dc1", ()), DcPlace("dc2", ())]
    server = MagicMock(
        knows_datacenters=False, is_learning=False, places=AsyncMock(return_value=places)
    )
    assert len(await offered(server)[ListPlaces.METHOD].handler(ListPlaces(), 1.0)) == 2
