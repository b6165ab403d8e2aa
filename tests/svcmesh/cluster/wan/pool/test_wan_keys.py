"""A client agent forwards WAN keyring operations to a server and receives the report."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from gossip import KeyOperation, KeyReport
from gossip.errors import StateError
from gossip.types import MemberName
from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.agent.rpc.rpc_authorization import authorized_methods
from svcmesh.cluster.wan.pool.wan_keys import KeyChange, WanKeysError, forward_key_change, serve
from svcmesh.net.rpc import RpcTimeoutError
from tests.support.builders import new_rpc_pool, new_rpc_server

N1, N2 = MemberName("n1.dc1"), MemberName("n2.dc2")
REPORT = KeyReport(
    3, answers=2, failures={N1: "no keyring"}, notes={N2: "done"},
    keys_of={N1: ("a", "b")}, primary_keys={"a": 3}, unanswered=(MemberName("n3"),),
)  # fmt: skip

CHANGE = KeyChange(KeyOperation.USE, b"k", relay_factor=2, is_lans=True)


async def ask(outcome: KeyReport | Exception | None) -> tuple[KeyReport | None, list[KeyChange]]:
    """Call a server that returns or raises `outcome`. Return the report and its requests."""
    asked: list[KeyChange] = []

    async def change_keys(change: KeyChange) -> KeyReport | None:
        asked.append(change)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    methods = KeyChange.handled_by(lambda change, _: serve(change_keys, change))
    server = new_rpc_server(authorized_methods(methods, None))
    address = await server.start("127.0.0.1", 0)
    calls = new_rpc_pool()
    try:
        found = await forward_key_change(calls, address, CHANGE)
    finally:
        await calls.close()
        await server.close()
    return found, asked


@pytest.mark.parametrize("report", [REPORT, None])
def test_server_report_is_returned(report: KeyReport | None) -> None:
    found, asked = asyncio.run(ask(report))
    assert found == report
    assert asked == [CHANGE]


def test_rejection_includes_the_reason() -> None:
    with pytest.raises(WanKeysError, match="did not change the WAN keyring: we are leaving"):
        asyncio.run(ask(StateError("we are leaving")))


@pytest.mark.parametrize("operation", KeyOperation)
def test_only_listing_the_keys_is_allowed_with_keyring_read(operation: KeyOperation) -> None:
    access = AccessLevel.READ if operation is KeyOperation.LIST else AccessLevel.WRITE
    assert [*KeyChange(operation, b"", 0, False).needs()] == [(Resource.KEYRING, access, "")]


async def test_timeout_is_an_unknown_outcome_and_not_a_success() -> None:
    calls = AsyncMock(call=AsyncMock(side_effect=RpcTimeoutError("slow")))
    with pytest.raises(WanKeysError, match="unknown outcome"):
        await forward_key_change(calls, ("s1", 1), CHANGE)
