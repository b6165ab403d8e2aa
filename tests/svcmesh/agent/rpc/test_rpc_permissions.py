"""For every RPC in `rpc_table.py`, a caller that just suffices and one that just falls short."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.resolver import ResolvedToken
from svcmesh.acl.rpc_methods import AuthorizedRpc
from svcmesh.acl.rules import parse_policy
from svcmesh.agent.rpc.rpc_authorization import authorized_methods
from svcmesh.cluster.wan.calls.serving import RemoteServing
from svcmesh.cluster.wan.messages import Execute
from svcmesh.net.rpc import AllowedCallers, Notification, Rpc, RpcError
from svcmesh.net.rpc.packing import pack
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.store.server.status import GetRaftStatus
from tests.support.builders import new_rpc_pool, raft_status
from tests.svcmesh.agent.acl_server import ADDRESS, acl_server
from tests.svcmesh.agent.rpc import rpc_table
from tests.svcmesh.agent.rpc.listeners import ACLS, KEY, SERVER, agent_rpc
from tests.svcmesh.agent.rpc.rpc_table import type_name
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.net.rpc.wire import raw, received


async def is_handled(request, rules: str) -> bool:
    """Return whether a request reaches its handler if its token has `rules`."""
    tokens, handler = Tokens({}), AsyncMock()
    tokens.by_secret = {"t": ResolvedToken("t", Authorizer(parse_policy(rules).rules))}
    methods = authorized_methods(request.handled_by(handler), agent_with_acls(tokens).acl_resolver)
    TOKEN.set("t")
    if isinstance(request, Notification):
        return request.METHOD not in methods.servers_only
    try:
        await methods.calls[request.METHOD](received(request.body()), 1.0)
    except RpcError as error:
        if "Permission denied" not in error.text:
            raise
    return handler.called and request.METHOD not in methods.servers_only


def test_every_rpc_has_a_row() -> None:
    assert set(map(type, rpc_table.EXAMPLES)) == rpc_table.declared_rpcs()


def test_defaults_are_servers_only_and_acl_write() -> None:
    assert Rpc.CALLERS is Notification.CALLERS is AllowedCallers.SERVERS
    assert AuthorizedRpc().missing(Authorizer(parse_policy('acl = "read"').rules)) is not None


def test_restricted_rpc_cannot_be_offered_to_other_datacenters() -> None:
    for request in (rpc_table.SERVERS_ONLY[0], rpc_table.AUTHORIZED[0][0]):
        with pytest.raises(AssertionError):
            RemoteServing(
                Mock(),
                request.handled_by(Mock()),
                is_current=lambda: True,
                is_retired=lambda: False,
                awaits_clients=lambda _: False,
            )


@pytest.mark.parametrize(("asked", "tokens"), rpc_table.AUTHORIZED, ids=type_name)
async def test_rpc_needs_its_permission(asked, tokens) -> None:
    assert [await is_handled(asked, rules) for rules in tokens] == [True, False]


@pytest.mark.parametrize("asked", rpc_table.OPEN_TO_ALL, ids=type_name)
async def test_open_rpc_needs_no_permission(asked) -> None:
    assert await is_handled(asked, "")


@pytest.mark.parametrize("asked", rpc_table.SERVERS_ONLY, ids=type_name)
@pytest.mark.parametrize("is_server", [True, False])
async def test_server_only_rpc_is_not_handled_for_a_client_agent(asked, is_server: bool) -> None:
    server, caller = agent_rpc(SERVER + ACLS, KEY), agent_rpc(SERVER if is_server else "", KEY)
    handler = Mock() if isinstance(asked, Notification) else AsyncMock(return_value=None)
    status = GetRaftStatus.handled_by(AsyncMock(return_value=raft_status()))
    server.create_server({**asked.handled_by(handler), **status}, {}, None)
    address = await server.server.start("127.0.0.1", 0)
    try:
        if isinstance(asked, Notification):
            caller.pool.notify(address, asked)
        elif is_server:
            await caller.pool.call(address, raw(asked.METHOD, asked.body()), timeout_s=30)
        else:
            with pytest.raises(RpcError, match="for servers only"):
                await caller.pool.call(address, asked, timeout_s=30)
        # Messages are handled in order, so a notification has arrived after this call.
        await caller.pool.call(address, GetRaftStatus(), timeout_s=30)
    finally:
        await caller.pool.close()
        await server.server.close()
    assert handler.called is is_server


async def test_handlers_that_authorize_withhold_data_from_the_weaker_token() -> None:
    """Each request is sent with and without an appended field."""
    async with acl_server("connect { enabled = true }") as server:
        await server.put("/v1/kv/app/k", "hidden")
        ports = [{"Name": "http", "Port": 80}]
        await server.put("/v1/agent/service/register", {"Name": "web", "Ports": ports})
        await server.http("POST", "/v1/query", {"Name": "q", "Service": {"Service": "web"}})
        session = (await server.put("/v1/session/create", {"TTL": "600s"})).json["ID"]
        pool, address = new_rpc_pool(), (ADDRESS, server.agent.config.ports.server)

        async def response_to(method: str, body: object) -> bytes:
            request = raw(method, body)
            if method not in server.agent.parts.offers:
                request = Execute("dc1", method, body, b"id", False, 0.0)
            try:
                return pack(await pool.call(address, request, timeout_s=60))
            except RpcError as error:
                return error.code.encode()

        try:
            for example, tokens, expected in rpc_table.AUTHORIZED_BY_HANDLER:
                for rules, is_allowed in zip(tokens, (True, False), strict=True):
                    TOKEN.set(secret := await server.create_token(rules))
                    filled = {"secret": secret, "session_id": session}
                    asked = replace(
                        example, **{key: filled[key] for key in filled if hasattr(example, key)}
                    )
                    for body in asked.body(), [*received(asked), "appended"]:
                        response = await response_to(asked.METHOD, body)
                        assert (expected in response) is is_allowed, (asked, rules, response)
        finally:
            await pool.close()
