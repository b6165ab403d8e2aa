"""A restarted server guards its keyring while a leader may have newer tokens."""

import asyncio
from base64 import b64encode
from unittest.mock import AsyncMock

import pytest

from gossip import KeyOperation
from svcmesh.cluster.wan.pool.wan_keys import KeyChange
from tests.support.builders import new_acl_resolver
from tests.support.virtual import in_virtual_time
from tests.svcmesh.acl.restarted_agent import (
    SECRET,
    UNRELATED,
    Write,
    call_rpc,
    restarted_agent,
    status_of,
)
from tests.svcmesh.api.direct import DirectApi, now
from tests.svcmesh.store.restarted import RestartedServer, create, delete

KEY = bytes(32)


async def use_http(agent, method):
    body = {"Key": b64encode(KEY).decode()}
    response = await DirectApi(agent).call(method, "/v1/operator/keyring", body, token=SECRET)
    return {200: "done", 403: "refused", 500: "no-leader"}[response.status]


async def use_rpc(agent, operation):
    methods = KeyChange.handled_by(AsyncMock(return_value="done"))
    return await call_rpc(agent, methods, KeyChange(operation, KEY, 0, False))


with_each_request = pytest.mark.parametrize(
    ("send", "kind"),
    [
        *((use_http, method) for method in ("GET", "POST", "PUT", "DELETE")),
        *((use_rpc, operation) for operation in (KeyOperation.LIST, KeyOperation.INSTALL)),
    ],
)


def hear_leader_briefly(server):
    """Receive one message from a leader, and forget that leader, as on a slow link."""
    server.hear_leader()
    server.consensus.raft.step_down(now=now())
    assert server.consensus.leader is None


@with_each_request
@pytest.mark.parametrize(("change", "result"), [(delete(SECRET), "refused"), (UNRELATED, "done")])
@in_virtual_time
async def test_keyring_request_waits_until_the_server_has_caught_up(send, kind, change, result):
    async with restarted_agent() as (server, agent):
        hear_leader_briefly(server)
        request = asyncio.create_task(send(agent, kind))
        await asyncio.sleep(2)
        assert not request.done()
        await server.catch_up(change)
        assert await asyncio.wait_for(request, 0.1) == result


@with_each_request
@in_virtual_time
async def test_keyring_request_fails_after_five_seconds_of_lag(send, kind):
    async with restarted_agent() as (server, agent):
        request = asyncio.create_task(send(agent, kind))
        for _ in range(2):
            hear_leader_briefly(server)
            await asyncio.sleep(2.45)
        assert not request.done()
        assert await asyncio.wait_for(request, 0.2) == "no-leader"


@with_each_request
@pytest.mark.parametrize(("is_enforced", "wait_s"), [(True, 3), (False, 0)])
@in_virtual_time
async def test_keyring_works_once_the_leader_is_silent_or_if_acls_are_not_enforced(
    send, kind, is_enforced, wait_s
):
    async with restarted_agent(is_lenient=lambda: not is_enforced) as (server, agent):
        hear_leader_briefly(server)
        began_at = now()
        assert await send(agent, kind) == "done"
        assert now() - began_at == pytest.approx(wait_s, abs=0.1)


@in_virtual_time
async def test_other_requests_do_not_wait():
    async with restarted_agent() as (server, agent):
        hear_leader_briefly(server)
        began_at = now()
        assert await status_of(agent, lambda: asyncio.sleep(0), method="PUT") == 200
        methods = Write.handled_by(AsyncMock(return_value="done"))
        assert await call_rpc(agent, methods, Write()) == "done"
        assert now() == began_at


@in_virtual_time
async def test_slow_start_does_not_use_up_the_wait_for_a_leader():
    server = RestartedServer(snapshot=[create(SECRET)])
    await asyncio.sleep(10)
    starting = asyncio.create_task(server.hinted_acls.run())
    await asyncio.sleep(2.9)
    assert server.source.is_lagging
    await asyncio.sleep(0.2)
    assert not server.source.is_lagging
    starting.cancel()
    await server.consensus.close()


@in_virtual_time
async def test_server_does_not_lag_once_it_has_caught_up_or_if_consul_resolves_the_tokens():
    async with restarted_agent() as (server, agent):
        hear_leader_briefly(server)
        own, source = agent.acl_resolver.tokens, server.source
        assert agent.acl_resolver.is_lagging
        assert not new_acl_resolver(own, source, node_name="n1", provisional=source).is_lagging
        await server.catch_up()
        assert not source.is_lagging
