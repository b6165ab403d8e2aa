"""Connections to a Consul server's RPC port."""

import asyncio

import msgpack

from svcmesh.migration.coexistence.consul_rpc import have_vote
from svcmesh.net.rpc import OutgoingTlsPolicy


async def test_a_server_is_told_to_ask_for_votes_as_by_a_leader_that_hands_over() -> None:
    """The expected bytes were recorded from a Consul 1.8.7 leadership transfer."""
    told = bytearray()

    async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        told.extend(await reader.read(100))
        writer.write(b"\xa0\x81\xafProtocolVersion\x00")
        await reader.read()
        writer.close()

    async with await asyncio.start_server(take, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        await have_vote(f"127.0.0.1:{port}", OutgoingTlsPolicy(), "dc1")
    assert told[:2] == b"\x01\x03"
    assert msgpack.unpackb(told[2:]) == {"ProtocolVersion": 3}
