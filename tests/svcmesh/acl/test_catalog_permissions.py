"""A catalog registration requires write access to everything that it creates or replaces."""

from contextlib import AbstractAsyncContextManager

import pytest

from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from tests.svcmesh.agent.acl_server import AclServer, acl_server
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.test_permissions import Tokens, agent_with_acls, call_as

REGISTER = "/v1/catalog/register"
NODE = {"Node": "host", "Address": "10.0.0.1", "ID": "11111111-2222-4333-8444-555555555555"}
DB = {"ID": "db-1", "Service": "db"}


@pytest.fixture
def server() -> AbstractAsyncContextManager[AclServer]:
    return acl_server()


async def assert_requires(server: AclServer, body: object, *needed: str) -> None:
    """Check that write access to all of `needed` is enough, and that each of them is necessary."""
    for lacking in (*needed, None):
        rules = [f'{name} {{ policy = "write" }}' for name in needed if name != lacking]
        token = await server.create_token("\n".join(rules))
        answer = await server.http("PUT", REGISTER, body, token)
        assert answer.status == (403 if lacking else 200), (lacking, answer.text)


async def test_new_service_on_a_new_node_requires_access_to_both(server: AclServer) -> None:
    await assert_requires(server, {**NODE, "Service": DB}, 'node "host"', 'service "db"')


async def test_reusing_a_service_id_requires_access_to_the_replaced_service(
    server: AclServer,
) -> None:
    await server.put(REGISTER, {**NODE, "Service": DB})
    replacement = {**NODE, "Service": {**DB, "Service": "web"}}
    await assert_requires(server, replacement, 'service "db"', 'service "web"')


async def test_renaming_a_node_requires_access_to_both_names(server: AclServer) -> None:
    await server.put(REGISTER, NODE)
    await assert_requires(server, {**NODE, "Node": "new"}, 'node "host"', 'node "new"')


async def test_check_requires_access_to_its_registered_service_not_to_the_name_it_gives(
    server: AclServer,
) -> None:
    await server.put(REGISTER, {**NODE, "Service": DB})
    check = {"CheckID": "c", "Name": "c", "ServiceID": "db-1", "ServiceName": "web"}
    await assert_requires(server, {**NODE, "Check": check}, 'service "db"')


async def test_service_whose_node_record_has_not_arrived_is_protected_from_replacement() -> None:
    agent = agent_with_acls(Tokens({"t": "node:w:host service:w:web"}))
    agent.change(ExternalNode("host"), ServiceRecord(id="db-1", name="db", port=1))
    assert agent.view.node("host") is None
    async with serving(agent) as client:
        replacement = {**NODE, "Service": {**DB, "Service": "web"}}
        answer = await call_as(client, "t", "PUT", REGISTER, replacement)
    assert answer.status == 403
    assert "'service:write' on \"db\"" in answer.text
