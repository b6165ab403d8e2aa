"""A server authorizes forwarded store requests itself, instead of trusting the forwarding agent."""

from collections.abc import Awaitable
from contextlib import AbstractAsyncContextManager

import pytest

from svcmesh.store.forwarding.client import StoreClient
from svcmesh.store.results import StoreError
from svcmesh.store.state.commands import KvDeleteTree, Transaction
from svcmesh.store.state.operations import KvOperation
from svcmesh.store.state.reads import KvLocks
from tests.svcmesh.agent.acl_server import AclServer, acl_server

WRITE_VERBS = ("set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree")


@pytest.fixture
def server() -> AbstractAsyncContextManager[AclServer]:
    return acl_server()


def delete_tree(store: StoreClient, prefix: str) -> Awaitable[object]:
    return store.write(KvDeleteTree(prefix))


def transact(store: StoreClient, *operations: tuple[str, str]) -> Awaitable[object]:
    """Run a transaction of (verb, key) operations."""
    body = [KvOperation(verb, key, b"", 0, 0, "") for verb, key in operations]
    return store.write(Transaction(body))


async def locked_keys(store: StoreClient) -> list[str]:
    return [row[0] for row in (await store.query(KvLocks(""))).value]


async def assert_denied(request: Awaitable[object]) -> None:
    with pytest.raises(StoreError, match="Permission denied"):
        await request


async def stored_keys(server: AclServer) -> list[str]:
    return (await server.http("GET", "/v1/kv/?keys")).json


async def test_recursive_delete_requires_write_access_to_everything_below_the_prefix(
    server: AclServer,
) -> None:
    for key in ("app/logs/1", "app/secret"):
        await server.put(f"/v1/kv/{key}")
    for rule in ('key "app/secret" { policy = "deny" }', 'key_prefix "app/s" { policy = "read" }'):
        token = await server.create_token(f'key_prefix "app/" {{ policy = "write" }}\n{rule}')
        with server.rpc(token) as store:
            await assert_denied(delete_tree(store, "app/"))
            await assert_denied(transact(store, ("delete-tree", "app/")))
            await delete_tree(store, "app/logs/")
        assert await stored_keys(server) == ["app/secret"]


async def test_transaction_requires_write_access_for_each_of_its_writes(server: AclServer) -> None:
    await server.put("/v1/kv/shared")
    token = await server.create_token(
        'key_prefix "shared" { policy = "read" }\nkey_prefix "own/" { policy = "write" }'
    )
    with server.rpc(token) as store:
        for verb in WRITE_VERBS:
            await assert_denied(transact(store, ("set", "own/1"), (verb, "shared")))
        await assert_denied(transact(store, ("set", "own/1"), ("get", "other")))
        await transact(store, ("set", "own/2"), ("get", "shared"))
    assert await stored_keys(server) == ["own/2", "shared"]


async def test_list_of_locks_is_filtered_by_key(server: AclServer) -> None:
    session = (await server.put("/v1/session/create", {"Checks": []})).json["ID"]
    for key in ("own/lock", "other/lock"):
        await server.put(f"/v1/kv/{key}?acquire={session}")
    token = await server.create_token(
        'key_prefix "own/" { policy = "read" }\nsession_prefix "" { policy = "read" }'
    )
    with server.rpc(token) as store:
        assert await locked_keys(store) == ["own/lock"]
