"""Propagation of ACL tokens over RPC, and authentication of servers by challenge."""

import asyncio

import pytest

from svcmesh.agent.rpc.rpc import ServerAuthenticator
from svcmesh.net.rpc import (
    IncomingTlsPolicy,
    Methods,
    OutgoingTlsPolicy,
    RpcError,
    RpcPool,
)
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from tests.support.builders import new_rpc_pool, new_rpc_server
from tests.svcmesh.net.rpc.wire import raw

KEY, OTHER = b"k" * 16, b"o" * 16


async def bearer(_: object, __: float) -> object:
    return TOKEN.get()


METHODS = Methods({"bearer": bearer, "secrets": bearer}, {}, frozenset({"secrets"}))


def proofs(*keys: bytes, can_all_prove: bool = True) -> ServerAuthenticator:
    return ServerAuthenticator(lambda: keys, can_all_prove=lambda: can_all_prove)


async def observed_tokens(accept: IncomingTlsPolicy, dial: OutgoingTlsPolicy) -> list[object]:
    """Return the token that the callee sees for three callers, and a server-only call's result."""
    server, pool = new_rpc_server(METHODS, policy=accept), RpcPool(policy=dial)
    address = await server.start("127.0.0.1", 0)
    found = []
    try:
        for token in ("a", "b", None):
            TOKEN.set(token)
            found.append(await pool.call(address, raw("bearer"), timeout_s=5))
        try:
            found.append(await pool.call(address, raw("secrets"), timeout_s=5))
        except RpcError as error:
            found.append(error.code)
    finally:
        await pool.close()
        await server.close()
    return found


def test_call_carries_the_current_token() -> None:
    assert asyncio.run(observed_tokens(IncomingTlsPolicy(), OutgoingTlsPolicy())) == [
        "a",
        "b",
        None,
        None,
    ]


@pytest.mark.parametrize(
    ("held", "is_server"), [((KEY,), True), ((OTHER,), False), ((OTHER, KEY), False), ((), False)]
)
def test_only_a_peer_with_the_gossip_key_is_treated_as_a_server(
    held: tuple[bytes, ...], is_server: bool
) -> None:
    accept = IncomingTlsPolicy(proofs=proofs(KEY).expected)
    found = asyncio.run(observed_tokens(accept, OutgoingTlsPolicy(prove=proofs(*held).answer)))
    assert found == ["a", "b", *([None, None] if is_server else [ANONYMOUS, "not-a-server"])]


def test_client_agent_without_a_token_is_anonymous() -> None:
    accept = IncomingTlsPolicy(proofs=proofs(KEY).expected)
    assert asyncio.run(observed_tokens(accept, OutgoingTlsPolicy())) == [
        "a",
        "b",
        ANONYMOUS,
        "not-a-server",
    ]


WAIVED = pytest.mark.parametrize(
    "own", [proofs(KEY, can_all_prove=False), proofs()], ids=["transition", "no key"]
)


@WAIVED
@pytest.mark.parametrize("held", [(), (KEY,), (OTHER,)])
def test_any_server_is_accepted_while_no_proof_is_required(
    own: ServerAuthenticator, held: tuple[bytes, ...]
) -> None:
    accept = IncomingTlsPolicy(proofs=own.expected)
    found = asyncio.run(observed_tokens(accept, OutgoingTlsPolicy(prove=proofs(*held).answer)))
    assert found == ["a", "b", None, None]


@WAIVED
def test_client_agent_stays_anonymous_while_no_proof_is_required(own: ServerAuthenticator) -> None:
    accept = IncomingTlsPolicy(proofs=own.expected)
    found = asyncio.run(observed_tokens(accept, OutgoingTlsPolicy()))
    assert found == ["a", "b", ANONYMOUS, ANONYMOUS]


def test_open_connection_is_accepted_once_a_proof_is_no_longer_required() -> None:
    servers_without_key: list[str] = []
    own = ServerAuthenticator(lambda: [KEY], can_all_prove=lambda: not servers_without_key)

    async def run() -> None:
        server, pool = (
            new_rpc_server(METHODS, policy=IncomingTlsPolicy(proofs=own.expected)),
            new_rpc_pool(),
        )
        address = await server.start("127.0.0.1", 0)
        try:
            with pytest.raises(RpcError, match="for servers only"):
                await pool.call(address, raw("secrets"), timeout_s=5)
            servers_without_key.append("s1")
            await pool.call(address, raw("secrets"), timeout_s=5)
            assert await pool.call(address, raw("bearer"), timeout_s=5) == ANONYMOUS
        finally:
            await pool.close()
            await server.close()

    asyncio.run(run())
