"""A gRPC client of the xDS server."""

import asyncio

from svcmesh.integrations.xds.messages import ENDPOINTS, METHOD
from svcmesh.lib.golang.protobuf import text


class XdsClient(asyncio.Protocol):
    """Subscribes to services and accumulates all received bytes."""

    def __init__(self, *services: str) -> None:
        import h2.connection

        request = b"".join(text(3, one) for one in services) + text(4, ENDPOINTS)
        self._h2 = h2.connection.H2Connection()
        self._h2.initiate_connection()
        names = {":method": "POST", ":scheme": "http", ":path": METHOD, ":authority": "a"}
        self._h2.send_headers(1, [*names.items()])
        self._h2.send_data(1, b"\0" + len(request).to_bytes(4, "big") + request)
        self.received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        transport.write(self._h2.data_to_send())

    def data_received(self, data: bytes) -> None:
        self.received += data
