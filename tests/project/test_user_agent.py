"""Outgoing HTTP requests name svcmesh, because CDNs reject the defaults of Python's libraries."""

import asyncio
from contextlib import closing, suppress

import pytest

from cli.client import Client
from cli.errors import ApiError
from svcmesh import __version__
from svcmesh.acl.logins import read_config
from svcmesh.api.acl.issuers import IssuerKeys
from svcmesh.client import AsyncClient, ClientError
from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.net.api_connection import resolve_api_connection
from svcmesh.services.probes.docker_api import Docker
from tests.support.patience import DEADLINE_S


async def jwt_keys(address):
    await IssuerKeys().of(read_config({"JWKSURL": f"http://{address}/keys"}))


async def command(address):
    await asyncio.to_thread(Client(resolve_api_connection(address)).get, "/v1/status/leader")


async def python_client(address):
    async with AsyncClient(address) as client:
        await client.kv.get("key")


async def docker(address):
    api = Docker(f"tcp://{address}")
    try:
        await api.get("/containers/json")
    finally:
        await api.close()


async def consul_server(address):
    _, writer = await asyncio.open_connection(*address.split(":"))
    with closing(writer):
        writer.write(ConsulRequest("GET", "/").pack(address))


@pytest.mark.parametrize("send", [jwt_keys, command, python_client, docker, consul_server])
async def test_request_names_svcmesh(send):
    heads = asyncio.Queue()

    async def refuse(reader, writer):
        with closing(writer):
            heads.put_nowait(await reader.readuntil(b"\r\n\r\n"))
            writer.write(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as server:
        with suppress(SvcmeshError, ClientError, ApiError):
            await send(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
        head = await asyncio.wait_for(heads.get(), DEADLINE_S)
    agents = [line for line in head.decode().lower().splitlines() if line.startswith("user-agent")]
    assert agents == [f"user-agent: svcmesh/{__version__}"]
