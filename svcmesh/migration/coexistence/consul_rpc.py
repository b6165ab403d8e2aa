"""Connections to a Consul server's RPC port (8300 by default).

Coexistence mode normally uses Consul's HTTP API. RPC covers the operations that HTTP lacks.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import OutgoingTlsPolicy
from svcmesh.net.rpc.security import covers_any

CALL_S: Final = 10.0
CALLS, RAFT, TLS = b"\x00", b"\x01", b"\x03"
"""The first byte of a connection, which selects its protocol."""
TIMEOUT_NOW: Final = b"\x03"
"""The type byte of Raft's TimeoutNow message, which a leader sends to transfer leadership."""
RAFT_VERSION: Final = 3


@asynccontextmanager
async def connected(
    host: str, port: int, rules: OutgoingTlsPolicy, datacenter: str
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Connect to a Consul server's RPC port, using TLS if `rules` require it.

    Raises:
        OSError: The connection or the TLS handshake failed.
        SvcmeshError: The server's certificate does not have an expected name.
    """
    reader, writer = await asyncio.open_connection(host, port)
    try:
        if rules.tls is not None:
            writer.write(TLS)
            await writer.start_tls(rules.tls, server_hostname=host)
            names = rules.server_names(datacenter)
            certificate = writer.get_extra_info("peercert")
            if names and not covers_any(certificate, names):
                raise SvcmeshError(f"server certificate is not valid for {' or '.join(names)}")
        yield reader, writer
    finally:
        writer.close()


async def trigger_election(raft_address: str, rules: OutgoingTlsPolicy, datacenter: str) -> None:
    """Make a Consul server start a Raft election now instead of after its election timeout.

    Raises:
        OSError, TimeoutError, SvcmeshError: The server is unreachable or failed TLS verification.
    """
    import msgpack  # imported lazily because few agents need it

    host, _, port = raft_address.rpartition(":")
    async with (
        asyncio.timeout(CALL_S),
        connected(host.strip("[]"), int(port), rules, datacenter) as (reader, writer),
    ):
        writer.write(RAFT + TIMEOUT_NOW + msgpack.packb({"ProtocolVersion": RAFT_VERSION}))
        await reader.read(1)
