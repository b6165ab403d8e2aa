"""The TLS settings of agents, and an RPC server that uses them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from svcmesh.config import AgentConfig, load_config
from svcmesh.config.net_settings import tls_settings
from svcmesh.net.rpc import Methods, RpcPool, RpcServer
from svcmesh.net.tls.contexts import TlsMaterial
from tests.support.builders import new_rpc_server

Address = tuple[str, int]
SERVER = "server.dc1.consul"
MUTUAL = "verify_incoming = true verify_outgoing = true verify_server_hostname = true"


def configured(folder: Path, name: str, hcl: str = MUTUAL) -> AgentConfig:
    """Return an agent configuration that uses the named certificate, or none if `name` is ""."""
    pair = f'cert_file = "{folder}/{name}.pem" key_file = "{folder}/{name}.key"' if name else ""
    return load_config({"dev": True, "hcl": (pair, f'ca_file = "{folder}/ca.pem"', hcl)}, [])


def material(folder: Path, name: str, hcl: str = MUTUAL) -> TlsMaterial:
    return TlsMaterial(tls_settings(configured(folder, name, hcl)))


async def echo(body: object, _: float) -> object:
    return body


METHODS = Methods({"echo": echo, "raft": echo}, {}, servers_only=frozenset({"raft"}))


@asynccontextmanager
async def called(
    server_tls: TlsMaterial, caller_tls: TlsMaterial
) -> AsyncIterator[tuple[RpcServer, RpcPool, Address]]:
    server = new_rpc_server(METHODS, policy=server_tls.incoming_policy())
    pool = RpcPool(policy=caller_tls.outgoing_policy())
    address = await server.start("127.0.0.1", 0)
    try:
        async with asyncio.timeout(60):
            yield server, pool, address
    finally:
        await pool.close()
        await server.close()
