"""An agent with all integrations enabled serves one shared catalog."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path

import aiohttp

from svcmesh.agent.agent import Agent
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from tests.support.networks import OWN_ADDRESS as ADDRESS
from tests.svcmesh.agent.xds_client import XdsClient
from tests.svcmesh.integrations.docker.fake_docker import Docker, container

AGENT = f"http://{ADDRESS}:8500/v1"
EUREKA = f"http://{ADDRESS}:8761/eureka/apps"
SHOP = {"hostName": ADDRESS, "app": "SHOP", "ipAddr": ADDRESS, "port": {"$": 81}}


async def until(condition: Callable[[], Awaitable[bool]]) -> None:
    async with asyncio.timeout(30):
        while not await condition():  # noqa: ASYNC110 -- polls an external state
            await asyncio.sleep(0.05)


async def test_service_registered_through_any_api_is_visible_through_all(tmp_path: Path) -> None:
    file = tmp_path / "agent.json"
    ports = {"grpc": 8502, "eureka": 8761}
    file.write_text(json.dumps({"ports": ports, "docker": {"socket": f"{tmp_path}/docker.sock"}}))

    async def use(http: aiohttp.ClientSession, docker: Docker) -> None:
        async def ports_of(name: str) -> list[int]:
            async with http.get(f"{AGENT}/health/service/{name}?passing") as answer:
                return [entry["Service"]["Port"] for entry in await answer.json()]

        async def eureka_has(**wanted: int) -> bool:
            async with http.get(EUREKA) as answer:
                applications = (await answer.json())["applications"]["application"]
            ports = {one["name"]: one["instance"][0]["port"]["$"] for one in applications}
            return ports == wanted

        async def xds_has(*ports: int) -> bool:
            # The port is protobuf field 3 of a socket address.
            return all(b"\x18" + bytes((port,)) in xds.received for port in ports)

        loop = asyncio.get_running_loop()
        names = ("web", "shop", "redis")
        transport, xds = await loop.create_connection(lambda: XdsClient(*names), ADDRESS, 8502)
        web = {"Name": "web", "Address": ADDRESS, "Port": 80}
        async with http.put(f"{AGENT}/agent/service/register", json=web) as answer:
            assert answer.status == 200
        async with http.post(f"{EUREKA}/SHOP", json={"instance": SHOP}) as answer:
            assert answer.status == 204
        db = container("db", ports={"6379/tcp": (ADDRESS, 82)})
        await docker.put(db)
        await until(lambda: eureka_has(WEB=80, SHOP=81, REDIS=82))
        await until(lambda: xds_has(80, 81, 82))
        assert [await ports_of(name) for name in names] == [[80], [81], [82]]
        # A Java client keeps its last instances of a virtual address after any error status.
        for name, count in ("web", 1), ("gone", 0):
            async with http.get(EUREKA.replace("apps", f"vips/{name}")) as answer:
                assert answer.status == 200
                assert len((await answer.json())["applications"]["application"]) == count
        for method, path in (
            ("GET", "apps/delta/"),
            ("GET", f"apps/SHOP/{ADDRESS}/"),
            ("GET", f"instances/{ADDRESS}/"),
            ("GET", "vips/web/"),
            ("PUT", f"apps/SHOP/{ADDRESS}/"),
            ("PUT", f"apps/SHOP/{ADDRESS}/metadata/?a=b"),
        ):
            async with http.request(method, EUREKA.replace("apps", path)) as answer:
                assert answer.status == 200, path
                assert "vips" not in path or ADDRESS in await answer.text()
        async with http.delete(f"{EUREKA}/SHOP/{ADDRESS}/metadata") as answer:
            assert answer.status == 405
        async with http.delete(f"{EUREKA}/SHOP/{ADDRESS}") as answer:
            assert answer.status == 200
        await docker.end(db)
        await until(lambda: eureka_has(WEB=80))
        transport.abort()

    docker = Docker(tmp_path / "docker.sock")
    await docker.start()
    flags = {"dev": True, "node": "n1", "bind": ADDRESS, "client": ADDRESS}
    agent = Agent(load_config(flags, [file]), DataDir(None))
    try:
        await agent.start()
        async with aiohttp.ClientSession(headers={"Accept": "application/json"}) as http:
            await use(http, docker)
    finally:
        await agent.close()
        await docker.stop()
