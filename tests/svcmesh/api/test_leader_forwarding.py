"""Forwarding of ACL and service mesh requests to the leader: wait times and elections."""

import asyncio
from random import Random
from types import SimpleNamespace

import pytest

from svcmesh.api.common.forwarded_messages import LeaderRequest, PackedRequest, PackedResponse
from svcmesh.mesh.state import MeshUnknownError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.store.forwarding.acl import AclStore
from svcmesh.store.results import NoLeaderError
from tests.support import virtual
from tests.support.builders import new_forwarder, new_http_api
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.api.secured import ROOT, agent_with_acls, with_tokens
from tests.svcmesh.net.rpc.simulated_pool import SimulatedPool
from tests.svcmesh.net.rpc.wire import handler_of, on_the_wire
from tests.svcmesh.store.forwarding.known_servers import SERVERS

LEADER, FOLLOWER, _ = SERVERS
REQUEST = LeaderRequest(PackedRequest("GET", "/v1/acl/policies", {}, b"", "n1", ""), hops=0)
UNCHANGED = PackedResponse(200, {}, b"unchanged", "")


class FollowerConnection(SimulatedPool):
    """A client agent's pool, which delivers each call and its timeout to a follower's API."""

    def __init__(self, follower):
        super().__init__(None)
        self.api = new_http_api(FakeAgent())
        self.api._components = SimpleNamespace(store=SimpleNamespace(access=follower))

    @on_the_wire
    async def call(self, _to, method, body, *, timeout_s):
        serve = handler_of(self.api.methods, method)
        return await asyncio.wait_for(serve(body, timeout_s), timeout_s)


@pytest.mark.parametrize("wait_s", [5, 15, 300])
def test_blocking_query_through_a_follower_returns_after_its_wait_time(wait_s):
    async def main():
        to_leader = SimulatedPool(lambda *_: asyncio.sleep(wait_s, UNCHANGED))
        raft = SimpleNamespace(
            id=FOLLOWER.id, leader=LEADER.id, is_leader=False, is_active=True, last_contact_ms=0
        )
        follower = AclStore(
            new_forwarder(to_leader, lambda: SERVERS, raft, Random(1)),
            SimpleNamespace(consensus=raft),
        )
        client = AclStore(
            new_forwarder(FollowerConnection(follower), lambda: [FOLLOWER], None, Random(1)), None
        )
        query = client.forward(REQUEST, is_write=False, waits_s=wait_s)
        assert await asyncio.wait_for(query, wait_s + 1) == UNCHANGED
        assert to_leader.sent == [(LEADER.name, REQUEST.METHOD)]

    virtual.run(main())


def test_retry_after_a_leader_failure_does_not_restart_the_wait():
    async def main():
        timeouts = []

        async def call(*_, timeout_s, **__):
            timeouts.append(timeout_s)
            if len(timeouts) == 1:
                await asyncio.sleep(200)
                raise NoLeaderError
            return LEADER, UNCHANGED

        client = AclStore(SimpleNamespace(send=call), None)
        await client.forward(REQUEST, is_write=False, waits_s=300)
        assert timeouts == pytest.approx([310, 110], abs=0.1)

    virtual.run(main())


def test_follower_stops_forwarding_once_it_is_elected():
    async def main():
        raft, attempts = SimpleNamespace(is_leader=False), []

        async def call(*_, **__):
            attempts.append(raft.is_leader)
            raft.is_leader = True
            raise NoLeaderError

        follower = AclStore(SimpleNamespace(send=call), SimpleNamespace(consensus=raft))
        with pytest.raises(NoLeaderError):
            await follower.forward(REQUEST, is_write=False)
        assert attempts == [False]

    virtual.run(main())


@pytest.mark.parametrize("path", ["acl/policies", "connect/intentions"])
@pytest.mark.parametrize(("is_elected", "status"), [(True, 200), (False, 500)])
async def test_follower_that_is_elected_serves_its_pending_request(path, is_elected, status):
    agent = agent_with_acls()
    async with serving(agent) as client:
        await with_tokens(agent)

        async def forward(*_, **__):
            agent.store.is_leader = is_elected
            raise NoLeaderError

        agent.store.is_leader, agent.store.forward = False, forward
        assert (await client.get(f"/v1/{path}?token={ROOT}")).status == status


async def test_size_limit_between_datacenters_does_not_apply_to_the_leader(monkeypatch):
    monkeypatch.setattr("svcmesh.api.common.forwarding.ANSWER_BYTES_MAX", 10)
    agent = agent_with_acls()
    await with_tokens(agent)
    TOKEN.set(ROOT)
    response = await new_http_api(agent).serve_agent(REQUEST, 10)
    assert response.status == 200
    assert b"global-management" in response.content


async def test_agent_without_mesh_state_gets_roots_from_the_leader_but_authorizes_nothing():
    async def fail(*_):
        raise MeshUnknownError("no mesh state")

    agent, leader = FakeAgent(), new_http_api(FakeAgent())
    agent.mesh.known.use = fail
    agent.store.known_servers = lambda: SERVERS
    agent.store.forward = lambda request, **_: leader.serve_agent(request, 10)
    async with serving(agent) as client:
        for path in ("/v1/connect/ca/roots", "/v1/agent/connect/ca/roots"):
            assert (await client.get(path)).json["Roots"][0]["Active"]
        body = {"Target": "db", "ClientCertURI": "spiffe://a.consul/ns/default/dc/dc1/svc/web"}
        answer = await client.call("POST", "/v1/agent/connect/authorize", json=body)
        assert (answer.status, answer.text) == (500, "no mesh state")
