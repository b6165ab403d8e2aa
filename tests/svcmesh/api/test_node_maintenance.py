"""`/v1/node/maintenance/` for a node whose agent cannot be reached."""

from types import SimpleNamespace

import pytest

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import NodeHealthChanged
from svcmesh.cluster.remote_commands.command import RemoteCommand, RemoteCommandError
from svcmesh.net.rpc import ErrorCode
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.fakes import FakeAgent


@pytest.mark.parametrize(("is_alive", "text"), [(True, "unreachable"), (False, "n1 has failed")])
async def test_error_says_whether_the_node_has_failed(is_alive: bool, text: str) -> None:
    async def send(_: RemoteCommand) -> None:
        raise RemoteCommandError(ErrorCode.UNREACHED, "unreachable")

    agent = FakeAgent()
    agent.remote_commands = SimpleNamespace(send=send)
    agent.view.apply(NodeHealthChanged(NodeId(agent.node_id), is_alive=is_alive))
    async with serving(agent) as client:
        answer = await client.call("PUT", "/v1/node/maintenance/n1?enable=true")
    assert answer.status == 500
    assert text in answer.text
