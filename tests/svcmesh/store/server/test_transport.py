"""Sending a snapshot chunk to a follower over RPC."""

from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.errors import DecodeError
from svcmesh.net.rpc import RpcRefusedError
from svcmesh.raft.effects import SendSnapshot
from svcmesh.raft.types import ServerId, Term
from svcmesh.store.server.transport import PeerTransport

ADDRESS = ("127.0.0.2", 8300)


async def send_chunk(call: AsyncMock, to: str) -> bool:
    transport = PeerTransport(ServerId("leader"), Mock(call=call), {"follower": ADDRESS}.get)
    request = SendSnapshot(ServerId(to), Term(1))
    return await transport.send_snapshot_part(request, 0, b"chunk", is_last=True)


@pytest.mark.parametrize(
    "outcome", [True, False, DecodeError("malformed"), RpcRefusedError("connection refused")]
)
async def test_chunk_counts_as_delivered_only_if_the_follower_accepts_it(outcome: object) -> None:
    call = AsyncMock(side_effect=[outcome])
    assert await send_chunk(call, "follower") is (outcome is True)
    assert call.call_args.args[0] == ADDRESS


async def test_chunk_for_a_server_without_a_known_address_is_not_sent() -> None:
    call = AsyncMock()
    assert not await send_chunk(call, "unknown")
    call.assert_not_called()
