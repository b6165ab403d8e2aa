"""An HTTP client for the API of a fake agent."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
from yarl import URL

from svcmesh.agent.migration import cutover_routes
from svcmesh.api import HttpApi
from svcmesh.api.common.endpoints import Endpoint
from svcmesh.net.http.listeners import TcpAddress
from tests.support.builders import new_http_api
from tests.svcmesh.api.fakes import FakeAgent


@dataclass
class Answer:
    status: int
    headers: Mapping[str, str]
    body: bytes
    json: Any = None  # the decoded body, if it is JSON

    @property
    def text(self) -> str:
        return self.body.decode()

    @property
    def index(self) -> int:
        return int(self.headers["X-Consul-Index"])


class Client:
    """Sends requests to one agent's HTTP API."""

    def __init__(self, session: aiohttp.ClientSession, base: str) -> None:
        self._session, self.base = session, base

    async def call(
        self,
        method: str,
        path: str,
        *,
        json: object = None,
        data: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Answer:
        async with self._session.request(
            method,
            URL(self.base + path, encoded=True),
            json=json,
            data=data,
            headers={"Accept-Encoding": "identity", **(headers or {})},
            allow_redirects=False,
            auto_decompress=False,
        ) as response:
            body = await response.read()
            is_json = response.headers.get("Content-Type") == "application/json"
            is_plain = "Content-Encoding" not in response.headers
            value = await response.json() if is_json and is_plain else None
            return Answer(response.status, response.headers, body, value)

    async def get(self, path: str, **headers: str) -> Answer:
        return await self.call("GET", path, headers=headers)

    async def put(self, path: str, json: object = None, data: bytes | None = None) -> Answer:
        return await self.call("PUT", path, json=json, data=data)


async def waiting(client: Client, path: str) -> asyncio.Task[Answer]:
    """Start a blocking query on `path`, check that it blocks, and return its task."""
    index = (await client.get(path)).index
    separator = "&" if "?" in path else "?"
    task = asyncio.create_task(client.get(f"{path}{separator}index={index}&wait=30s"))
    done, _ = await asyncio.wait([task], timeout=0.05)
    assert not done
    return task


@asynccontextmanager
async def serving(agent: FakeAgent) -> AsyncIterator[Client]:
    server = http_api(agent)
    ((host, port),) = await server.start([TcpAddress("127.0.0.1", 0)])
    try:
        async with aiohttp.ClientSession() as session:
            yield Client(session, f"http://{host}:{port}")
    finally:
        await server.close()
        await agent.close()


def run(
    scenario: Callable[[Client, FakeAgent], Coroutine[None, None, None]],
    agent: FakeAgent | None = None,
) -> None:
    """Run a scenario against the API of `agent`."""

    async def main() -> None:
        subject = agent or FakeAgent()
        async with asyncio.timeout(60), serving(subject) as client:
            await scenario(client, subject)

    asyncio.run(main())


def http_api(agent: FakeAgent) -> HttpApi:
    """Build the API with the extra routes that a real agent adds."""
    return new_http_api(agent, extra_routes=[cutover_routes(None)])


def all_endpoints() -> Mapping[tuple[str, str], Endpoint]:
    """Return all endpoints by method and path, including the lazily loaded ones."""
    endpoints = http_api(FakeAgent()).endpoints
    endpoints.router.load_all()
    return endpoints.declared
