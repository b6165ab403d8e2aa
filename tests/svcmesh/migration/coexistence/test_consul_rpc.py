"""Connections to a Consul server's RPC port."""

import asyncio

import msgpack

from svcmesh.migration.coexistence.consul_rpc import trigger_election
from svcmesh.net.rpc import OutgoingTlsPolicy


async def test_triggering_an_election_sends_timeout_now() -> None:
    """The expected bytes were recorded from a Consul 1.8.7 leadership transfer."""
    received = bytearray()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.extend(await reader.read(100))
        writer.write(b"\xa0\x81\xafProtocolVersion\x00")
        await reader.read()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        await trigger_election(f"127.0.0.1:{port}", OutgoingTlsPolicy(), "dc1")
    assert received[:2] == b"\x01\x03"
    assert msgpack.unpackb(received[2:]) == {"ProtocolVersion": 3}
