"""Which agent handles a request that belongs to the leader or to the primary datacenter."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from svcmesh.api.common.external import delegate_write
from svcmesh.api.common.forwarded_messages import PackedResponse
from svcmesh.api.common.leader import at_leader, at_mesh_primary, at_primary, forward_to_primary
from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.errors import DecodeError
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.rpc import OutcomeUnknownError
from svcmesh.store.results import NoLeaderError
from tests.svcmesh.api.acl.leader import SECONDARY
from tests.svcmesh.api.direct import call_for
from tests.svcmesh.api.fakes import FakeAgent


@pytest.fixture
def agent():
    agent = FakeAgent()
    agent.store.forward = AsyncMock(return_value=PackedResponse(200, {}, b"leader", ""))
    agent.remote.call = AsyncMock(return_value=PackedResponse(200, {}, b"primary", ""))
    return agent


def handle_locally(_):
    return asyncio.sleep(0, Response(b"local", {}))


async def test_only_a_follower_forwards_and_it_allows_for_the_wait_time(agent):
    handler = at_leader(handle_locally)
    assert (await handler(call_for(agent))).body == b"local"
    agent.store.is_leader = False
    for method, query, waits_s in ("GET", "index=1&wait=16s", 17), ("GET", "", 0), ("PUT", "", 0):
        call = call_for(agent, f"/?{query}")
        call.request.method = method
        assert (await handler(call)).body == b"leader"
        assert agent.store.forward.call_args.kwargs == {
            "is_write": method == "PUT",
            "waits_s": waits_s,
        }


async def test_follower_that_is_elected_does_not_restart_a_blocking_querys_wait(agent):
    async def win_election(*_, **__):
        agent.store.is_leader = True
        raise NoLeaderError

    agent.store.is_leader, agent.store.forward = False, win_election
    handler = at_leader(lambda call: call.params)
    assert await handler(call_for(agent, "/?index=7&role=a")) == {"role": ["a"]}


async def test_secondary_datacenter_forwards_mesh_writes_without_its_own_name(agent):
    handler, target = at_mesh_primary(handle_locally), "/?dc=dc1&datacenter=dc1&cas=1"
    assert (await handler(call_for(agent, target))).body == b"local"
    agent.config = replace(agent.config, primary_datacenter="dc0")
    assert (await handler(call_for(agent, target))).body == b"primary"
    datacenter, request = agent.remote.call.call_args.args
    assert (datacenter, request.target) == ("dc0", "/?cas=1")


async def test_failure_to_reach_the_primary_datacenter_is_explained(agent):
    for failure, text in (
        (UnreachableError(), "must be made in the primary datacenter"),
        (OutcomeUnknownError("may have happened"), "may have happened"),
        (DecodeError("response", "truncated"), "malformed response"),
    ):
        agent.remote.call.side_effect = failure
        with pytest.raises(ApiError, match=text):
            await forward_to_primary(call_for(agent))


async def test_external_write_is_delegated_only_by_a_client_that_must_not_become_a_writer(agent):
    for is_server, is_short, is_delegated in (
        (True, True, False),
        (False, False, False),
        (False, True, True),
    ):
        agent.config = replace(agent.config, server=is_server)
        agent.catalog.admission = SimpleNamespace(is_short_of_writers=is_short)
        assert (await delegate_write(call_for(agent)) is not None) is is_delegated
    agent.store.forward.side_effect = NoLeaderError()
    assert await delegate_write(call_for(agent)) is None


async def test_follower_without_a_leader_does_not_handle_the_request_itself(agent):
    agent.store.is_leader, agent.store.forward.side_effect = False, NoLeaderError()
    with pytest.raises(NoLeaderError):
        await at_leader(handle_locally)(call_for(agent))


async def test_only_a_datacenter_that_replicates_acls_forwards_them_to_the_primary(agent):
    handler = at_primary(handle_locally)
    assert (await handler(call_for(agent))).body == b"local"
    agent.config = SECONDARY
    assert (await handler(call_for(agent))).body == b"primary"
