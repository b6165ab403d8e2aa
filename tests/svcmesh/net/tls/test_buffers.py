import asyncio
import ssl
from asyncio import sslproto

from svcmesh.net.tls.buffers import READ_BYTES, use_small_buffers


def test_a_tls_connection_keeps_a_buffer_of_one_record(monkeypatch):
    monkeypatch.setattr(sslproto.SSLProtocol, "max_size", sslproto.SSLProtocol.max_size)

    async def buffer_bytes() -> int:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        loop = asyncio.get_running_loop()
        protocol = sslproto.SSLProtocol(
            loop, asyncio.Protocol(), context, loop.create_future(), server_side=True
        )
        size = len(protocol.get_buffer(-1))
        protocol.connection_lost(None)
        return size

    use_small_buffers()

    assert asyncio.run(buffer_bytes()) == READ_BYTES
