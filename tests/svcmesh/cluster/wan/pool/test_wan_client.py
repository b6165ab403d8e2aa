"""A client agent's list of datacenters, which it fetches from a server."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from gossip import KeyOperation
from gossip.serf.events import MemberStatus
from svcmesh.cluster.wan.pool.wan_client import ASKED_MAX, WanDisabled, WanViaServers, offered
from svcmesh.cluster.wan.pool.wan_keys import KeyChange, WanKeysError
from svcmesh.cluster.wan.summaries.listing import ListGlobalServices
from svcmesh.cluster.wan.topology import DcPlace, ListPlaces
from svcmesh.errors import JoinError
from svcmesh.net.rpc import ErrorCode, RpcError, RpcRefusedError
from tests.svcmesh.api.fakes import member
from tests.svcmesh.dns.remote_datacenter import RemoteDatacenter
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog


async def test_list_is_not_taken_from_a_server_whose_wan_join_is_pending() -> None:
    server = MagicMock(knows_datacenters=False, places=AsyncMock(return_value=[DcPlace("dc1", ())]))
    server.is_learning = False
    method = offered(server)[ListPlaces.METHOD]

    async def call(*_: object, timeout_s: float) -> object:
        return await method.handler(ListPlaces(), timeout_s)

    wan: Any = WanViaServers("dc1", MagicMock(), MagicMock(call=call, watchdog=IdleWatchdog()))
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


async def test_server_that_is_still_learning_the_datacenters_lists_none() -> None:
    places = AsyncMock(return_value=[DcPlace("dc1", ()), DcPlace("dc2", ())])
    server = MagicMock(knows_datacenters=False, is_learning=True, places=places)
    with pytest.raises(RpcError, match="has not reached"):
        await offered(server)[ListPlaces.METHOD].handler(ListPlaces(), 1.0)


def lan_with(count: int) -> MagicMock:
    """Return a LAN pool with `count` servers, a Consul server and a server of dc2."""
    tags = {"role": "consul", "port": "8300", "dc": "dc1", "svcmesh": "1.5.0"}
    others = (
        member("consul", role="consul", port="8300", dc="dc1"),
        member("s", **tags | {"dc": "dc2"}),
    )
    lan = MagicMock(servers=[*others, *(member(f"s{number}", **tags) for number in range(count))])
    lan.pool.gossip.cached_coordinate.return_value = None
    return lan


async def test_agent_outside_the_wan_pool_knows_only_its_own_servers_and_cannot_join() -> None:
    lan = lan_with(1)
    for wan in (WanViaServers("dc1", lan, None), WanDisabled("dc1", lan, RemoteDatacenter().view)):
        assert ([server.name for server in wan.servers("DC1")], wan.servers("dc2")) == (["s0"], [])
        with pytest.raises(JoinError):
            await wan.join("s2")


async def test_unreachable_servers_are_neither_an_empty_list_nor_a_completed_key_change() -> None:
    call = AsyncMock(side_effect=RpcRefusedError("down"))
    wan = WanViaServers(
        "dc1", lan_with(ASKED_MAX + 1), MagicMock(call=call, watchdog=IdleWatchdog())
    )
    assert await wan.services() is None
    with pytest.raises(WanKeysError, match="no server is reachable"):
        await wan.change_keys(KeyChange(KeyOperation.USE, b"key", 0, False))
    assert call.call_count == 2 * ASKED_MAX


@pytest.mark.parametrize(
    ("code", "asked_count"), [(ErrorCode.NO_LEADER, 2), (ErrorCode.REFUSED, 1)]
)
async def test_key_change_passes_over_a_server_only_if_that_cannot_verify_the_token(
    code: ErrorCode, asked_count: int
) -> None:
    call = AsyncMock(side_effect=RpcError(code, "the reason"))
    wan = WanViaServers("dc1", lan_with(2), MagicMock(call=call, watchdog=IdleWatchdog()))
    with pytest.raises(WanKeysError, match="the reason"):
        await wan.change_keys(KeyChange(KeyOperation.USE, b"key", 0, False))
    assert call.call_count == asked_count


async def test_global_services_are_filtered_by_the_callers_token() -> None:
    server = Mock(services=AsyncMock(return_value=[("db", ()), ("web", ())]))
    authorizer = Mock(allows=lambda _resource, _access, name: name == "web")
    caller = Mock(authorizer=AsyncMock(return_value=authorizer))
    handle = offered(server)[ListGlobalServices.METHOD].handler
    assert await handle(ListGlobalServices(), 1.0, caller) == [("web", ())]


@pytest.mark.parametrize(
    ("status", "tags", "is_in_wan"),
    [
        (MemberStatus.ALIVE, {"svcmesh": "2.0.0", "wan_join_port": "8302"}, True),
        (MemberStatus.FAILED, {"svcmesh": "2.0.0", "wan_join_port": "8302"}, True),
        (MemberStatus.LEFT, {"svcmesh": "2.0.0", "wan_join_port": "8302"}, False),
        (MemberStatus.ALIVE, {"svcmesh": "2.0.0"}, False),
        (MemberStatus.ALIVE, {"wan_join_port": "8302"}, False),
    ],
)
async def test_server_without_a_wan_port_is_asked_only_if_none_has_one(status, tags, is_in_wan):
    lan, call = lan_with(1), AsyncMock(side_effect=RpcRefusedError("down"))
    other = member("other", role="consul", port="9300", dc="dc1", **tags)
    lan.servers.append(replace(other, status=status))
    await WanViaServers("dc1", lan, MagicMock(call=call, watchdog=IdleWatchdog())).places()
    ports = {one.args[0][1] for one in call.call_args_list}
    assert (ports == {9300}) == is_in_wan
