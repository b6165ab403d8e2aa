"""An agent's RPC server, and the privileges that it gives its callers."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

from svcmesh.agent.rpc.rpc import AgentRpc
from svcmesh.config import load_config
from svcmesh.config.net_settings import tls_settings
from svcmesh.net.rpc import RpcPool
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.net.tls.contexts import TlsMaterial
from tests.support.builders import new_servers
from tests.svcmesh.net.rpc.wire import RawMethods, raw

KEY = b"k" * 16
SERVER = "server = true "
ACLS = "acl { enabled = true } "


def agent_rpc(hcl: str, *keys: bytes) -> AgentRpc:
    config = load_config({"data-dir": "/data", "bind": "127.0.0.1", "hcl": (hcl,)}, [])
    current: Any = SimpleNamespace(config=config)
    pool: Any = SimpleNamespace(keys=SimpleNamespace(keys=keys) if keys else None)
    return AgentRpc(current, TlsMaterial(tls_settings(config)), pool, new_servers(tuple))


async def token_of_caller(_: object, __: float) -> object:
    return TOKEN.get()


@asynccontextmanager
async def listening(server: AgentRpc, *callers: RpcPool) -> AsyncIterator[tuple[str, int]]:
    offers, enrollment = (RawMethods({name: token_of_caller}) for name in ("token", "enroll"))
    server.create_server(offers, enrollment, None)
    try:
        yield await server.server.start("127.0.0.1", 0)
    finally:
        for pool in callers:
            await pool.close()
        await server.server.close()


async def counts_as_server(server: AgentRpc, caller: AgentRpc) -> bool:
    async with listening(server, caller.pool) as address:
        return await caller.pool.call(address, raw("token"), timeout_s=30) is None
