"""The port on which Consul's servers call each other, and their agents call them: 8300.

Guests ask by HTTP. This is for what HTTP does not have.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import OutgoingTlsPolicy
from svcmesh.net.rpc.security import dns_names

CALL_S: Final = 10.0
CALLS, RAFT, TLS = b"\x00", b"\x01", b"\x03"
"""First bytes of a connection: what follows on it."""
VOTE_NOW: Final = b"\x03"
"""Of Raft's messages, what a leader says who hands over."""
RAFT_VERSION: Final = 3


@asynccontextmanager
async def connected(
    host: str, port: int, rules: OutgoingTlsPolicy, datacenter: str
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Connect to a server, with TLS if `rules` say so.

    Raises:
        OSError: It does not answer.
        SvcmeshError: It is another one.
    """
    reader, writer = await asyncio.open_connection(host, port)
    try:
        if rules.tls is not None:
            writer.write(TLS)
            await writer.start_tls(rules.tls, server_hostname=host)
            names = rules.server_names(datacenter)
            certificate = writer.get_extra_info("peercert")
            if names and not {*names}.intersection(dns_names(certificate)):
                raise SvcmeshError(f"its certificate is not for {' or '.join(names)}")
        yield reader, writer
    finally:
        writer.close()


async def have_vote(raft_address: str, rules: OutgoingTlsPolicy, datacenter: str) -> None:
    """Have a server ask the others for their votes now, and not when it has missed a leader.

    Raises:
        OSError, TimeoutError, SvcmeshError: It does not answer, or is another one.
    """
    import msgpack  # as all that few guests need

    host, _, port = raft_address.rpartition(":")
    async with (
        asyncio.timeout(CALL_S),
        connected(host.strip("[]"), int(port), rules, datacenter) as (reader, writer),
    ):
        writer.write(RAFT + VOTE_NOW + msgpack.packb({"ProtocolVersion": RAFT_VERSION}))
        await reader.read(1)
