"""The HTTP API does not repeat a write whose outcome is unknown."""

from random import Random
from typing import Any

import pytest

from svcmesh.net.rpc import OutcomeUnknownError, RpcClosedError
from svcmesh.store.forwarding.acl import AclStore
from tests.support.builders import new_forwarder
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.net.rpc.simulated_pool import SimulatedPool
from tests.svcmesh.net.rpc.wire import on_the_wire
from tests.svcmesh.store.forwarding.known_servers import SERVERS


async def test_key_is_not_written_again(client: Client, agent: FakeAgent) -> None:
    def begin_set(_key: str, _value: bytes, done: Any) -> bool:
        done(OutcomeUnknownError("it may have happened"))
        return True

    agent.store.begin_set = begin_set
    assert (await client.put("/v1/kv/a", data=b"x")).text == "it may have happened"
    assert agent.store.state.keys.get("a") is None


@pytest.mark.parametrize("method", ["POST", "DELETE"])
async def test_request_for_the_leader_is_not_sent_again(
    client: Client, agent: FakeAgent, method: str
) -> None:
    sent: list[str] = []

    class Closing(SimulatedPool):
        @on_the_wire
        async def call(self, _: object, name: str, __: object, *, timeout_s: float) -> None:
            sent.append(name)
            raise RpcClosedError("the connection closed")

    forwarder = new_forwarder(Closing(None), lambda: SERVERS, None, Random(1))
    agent.store.is_leader, agent.store.forward = False, AclStore(forwarder, None).forward
    path = "/v1/connect/intentions" + "/id" * (method == "DELETE")
    assert "may have happened" in (await client.call(method, path)).text
    assert sent.count("acl.request") == 1
