"""A fake Docker daemon that follows the API specification, on a Unix socket of the test."""

import asyncio
import json
from pathlib import Path
from typing import Any
from zlib import crc32

from aiohttp import web

API_VERSION = "1.52"


def container(
    name: str,
    *,
    env: tuple[str, ...] = (),
    labels: dict[str, str] | None = None,
    ports: dict[str, tuple[str, int] | None] | None = None,
    health: str = "",
    mode: str = "bridge",
) -> dict[str, Any]:
    """Build a `GET /containers/ID/json` response. `ports` maps exposed ports to host bindings."""
    number = crc32(name.encode())
    bound = {
        port: None if at is None else [{"HostIp": at[0], "HostPort": str(at[1])}]
        for port, at in (ports or {"6379/tcp": ("0.0.0.0", 32768)}).items()
    }
    return {
        "Id": f"{number:012x}".ljust(64, "f"),
        "Name": f"/{name}",
        "State": {
            "Status": "running",
            "Running": True,
            "Paused": False,
            **({"Health": {"Status": health, "Log": []}} if health else {}),
        },
        "Config": {
            "Image": "registry:5000/lib/redis:7",
            "Env": [*env] or None,
            "Labels": labels or {},
            "ExposedPorts": {port: {} for port in bound},
        },
        "HostConfig": {"NetworkMode": mode},
        "NetworkSettings": {
            "Ports": {} if mode == "host" else bound,
            "Networks": {"bridge": {"IPAddress": "" if mode == "host" else "172.17.0.2"}},
        },
    }


class Docker:
    """A fake Docker daemon with containers and event subscribers."""

    def __init__(self, socket: Path) -> None:
        self.socket = socket
        self.containers: dict[str, dict[str, Any]] = {}
        self.exit_code = 0
        self.may_exit = asyncio.Event()
        """Commands run until this is set."""
        self.may_exit.set()
        self.inspections_to_fail = 0
        self.commands: list[list[str]] = []
        self._listeners: list[web.StreamResponse] = []
        self._runner: web.AppRunner | None = None

    async def start(self) -> None:
        app = web.Application()
        app.add_routes(
            [
                web.get("/_ping", self._ping),
                web.get("/v1.44/events", self._events),
                web.get("/v1.44/containers/json", self._list),
                web.get("/v1.44/containers/{id}/json", self._inspect),
                web.post("/v1.44/containers/{id}/exec", self._exec),
                web.post("/v1.44/exec/run1/start", self._start),
                web.get("/v1.44/exec/run1/json", self._exit),
            ]
        )
        self._runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
        await self._runner.setup()
        await web.UnixSite(self._runner, str(self.socket)).start()

    async def stop(self) -> None:
        """Stop the daemon and close all connections."""
        assert self._runner is not None
        for listener in self._listeners:
            listener.force_close()
            if (request := listener._req) is not None and request.transport is not None:
                request.transport.close()
        self._listeners.clear()
        await self._runner.cleanup()

    async def put(self, one: dict[str, Any], action: str = "start") -> None:
        self.containers[one["Id"]] = one
        await self.tell(one, action)

    async def end(self, one: dict[str, Any]) -> None:
        del self.containers[one["Id"]]
        await self.tell(one, "die")

    async def tell(self, one: dict[str, Any], action: str) -> None:
        event = {"Type": "container", "Action": action, "Actor": {"ID": one["Id"]}, "time": 1}
        text = json.dumps(event).encode() + b"\n"
        for listener in self._listeners:
            # Split the event, as the real socket sometimes does.
            await listener.write(text[:20])
            await asyncio.sleep(0)
            await listener.write(text[20:])

    async def _ping(self, _: web.Request) -> web.Response:
        return web.Response(text="OK", headers={"Api-Version": API_VERSION})

    async def _events(self, request: web.Request) -> web.StreamResponse:
        assert json.loads(request.query["filters"]) == {"type": ["container"]}
        answer = web.StreamResponse()
        await answer.prepare(request)
        self._listeners.append(answer)
        await asyncio.Event().wait()
        return answer

    async def _list(self, request: web.Request) -> web.Response:
        assert json.loads(request.query["filters"]) == {"status": ["running", "paused"]}
        return web.json_response(
            [{"Id": one["Id"], "Names": [one["Name"]]} for one in self.containers.values()]
        )

    async def _inspect(self, request: web.Request) -> web.Response:
        if self.inspections_to_fail:
            self.inspections_to_fail -= 1
            return web.json_response({"message": "busy"}, status=500)
        found = self._find(request)
        if found is None:
            return web.json_response({"message": "No such container"}, status=404)
        return web.json_response(found)

    async def _exec(self, request: web.Request) -> web.Response:
        if self._find(request) is None:
            return web.json_response({"message": "No such container"}, status=404)
        self.commands.append((await request.json())["Cmd"])
        return web.json_response({"Id": "run1"}, status=201)

    async def _start(self, _: web.Request) -> web.Response:
        await self.may_exit.wait()
        return web.Response(body=b"all is well\n")

    async def _exit(self, _: web.Request) -> web.Response:
        return web.json_response({"ExitCode": self.exit_code})

    def _find(self, request: web.Request) -> dict[str, Any] | None:
        asked = request.match_info["id"]
        return next((one for id_, one in self.containers.items() if id_.startswith(asked)), None)
