"""A real single-server agent with ACLs enforced, reached over HTTP and RPC on loopback."""

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from random import Random

import aiohttp

from svcmesh.agent.agent import Agent
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.store.forwarding.client import StoreClient
from tests.support.builders import new_forwarder, new_rpc_pool
from tests.support.patience import until
from tests.svcmesh.api.client import Answer, Client

ADDRESS = f"127.47.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"
"""Differs between test processes, so that the agent can use its default ports."""
ROOT = "a0000000-0000-4000-8000-00000000aaaa"
ACL = f'acl {{ enabled = true, default_policy = "deny", tokens {{ master = "{ROOT}" }} }}'


@dataclass
class AclServer:
    agent: Agent
    _client: Client
    _store: StoreClient
    _policy_count: int = 0

    async def http(self, method: str, path: str, body: object = None, token: str = ROOT) -> Answer:
        return await self._client.call(method, path, json=body, headers={"X-Consul-Token": token})

    async def put(self, path: str, body: object = None) -> Answer:
        """Send a request with the management token, and check that it succeeds."""
        answer = await self.http("PUT", path, body)
        assert answer.status == 200, answer.text
        return answer

    async def create_token(self, rules: str) -> str:
        """Create a token with the given HCL rules, and return its secret ID."""
        self._policy_count += 1
        name = f"policy-{self._policy_count}"
        await self.put("/v1/acl/policy", {"Name": name, "Rules": rules})
        return (await self.put("/v1/acl/token", {"Policies": [{"Name": name}]})).json["SecretID"]

    @contextmanager
    def rpc(self, token: str) -> Iterator[StoreClient]:
        """Yield the store of a client agent that forwards requests without authorizing them."""
        previous = TOKEN.set(token)
        try:
            yield self._store
        finally:
            TOKEN.reset(previous)


@asynccontextmanager
async def acl_server(*hcl: str) -> AsyncIterator[AclServer]:
    flags = {"dev": True, "node": "n1", "bind": ADDRESS, "client": ADDRESS, "hcl": [ACL, *hcl]}
    async with AsyncExitStack() as stack:
        agent = Agent(load_config(flags, []), DataDir(None))
        stack.push_async_callback(agent.close)
        await agent.start()
        await until(lambda: agent.parts.acl_resolver.known(ROOT))
        pool = new_rpc_pool()
        stack.push_async_callback(pool.close)
        store = StoreClient(
            new_forwarder(pool, agent.parts.store.known_servers, None, Random(1)), None
        )
        session = await stack.enter_async_context(aiohttp.ClientSession())
        client = Client(session, f"http://{ADDRESS}:{agent.config.ports.http}")
        yield AclServer(agent, client, store)
