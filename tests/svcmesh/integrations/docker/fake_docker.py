"""A fake Docker daemon on a Unix socket. `tests/containers` has tests with the real one."""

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
            "StartedAt": "2026-01-01T00:00:00.123456789Z",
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
            "Ports": bound if mode == "bridge" else {},
            "Networks": {"bridge": {"IPAddress": "172.17.0.2" if mode == "bridge" else ""}},
        },
    }


class Docker:
    """A fake Docker daemon with containers and event subscribers."""

    def __init__(self, socket: Path) -> None:
        self.socket = socket
        self.containers: dict[str, dict[str, Any]] = {}
        self.exit_code = 0
        self.oldest_version = "1.44"
        self.scan_count = 0
        self.may_exit = asyncio.Event()
        """Commands run until this is set."""
        self.may_exit.set()
        self.inspections_to_fail = 0
        self.commands: list[list[str]] = []
        self._listeners: list[web.StreamResponse] = []
        self._runner: web.AppRunner | None = None

    async def start(self) -> None:
        app, prefix = web.Application(), f"/v{self.oldest_version}"
        app.add_routes(
            [
                web.get("/_ping", self._ping),
                web.get("/version", self._version),
                web.get(prefix + "/events", self._events),
                web.get(prefix + "/containers/json", self._list),
                web.get(prefix + "/containers/{id}/json", self._inspect),
                web.post(prefix + "/containers/{id}/exec", self._exec),
                web.post(prefix + "/exec/run1/start", self._start),
                web.get(prefix + "/exec/run1/json", self._exit),
            ]
        )
        self._runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
        await self._runner.setup()
        await web.UnixSite(self._runner, str(self.socket)).start()

    async def begin_shutdown(self) -> None:
        """Refuse requests but keep the event streams open, as Docker does to stop containers."""
        await next(iter(self._runner.sites)).stop()
        streams = [listener._req.protocol for listener in self._listeners]
        for connection in self._runner.server.connections:
            if connection not in streams:
                connection.force_close()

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

    async def tell(self, one: dict[str, Any], action: str, **attributes: str) -> None:
        actor = {"ID": one["Id"], "Attributes": attributes}
        event = {"Type": "container", "Action": action, "Actor": actor, "time": 1}
        if action in ("connect", "disconnect"):
            actor = {"ID": "e" * 64, "Attributes": {"container": one["Id"]}}
            event |= {"Type": "network", "Actor": actor}
        text = json.dumps(event).encode() + b"\n"
        for listener in self._listeners:
            # Split the event, as the real socket sometimes does.
            await listener.write(text[:20])
            await asyncio.sleep(0)
            await listener.write(text[20:])

    async def _ping(self, _: web.Request) -> web.Response:
        return web.Response(text="OK", headers={"Api-Version": API_VERSION})

    async def _version(self, _: web.Request) -> web.Response:
        return web.json_response({"MinAPIVersion": self.oldest_version})

    async def _events(self, request: web.Request) -> web.StreamResponse:
        assert json.loads(request.query["filters"]) == {"type": ["container", "network"]}
        answer = web.StreamResponse()
        await answer.prepare(request)
        self._listeners.append(answer)
        await asyncio.Event().wait()
        return answer

    async def _list(self, request: web.Request) -> web.Response:
        assert json.loads(request.query["filters"]) == {"status": ["running", "paused"]}
        self.scan_count += 1
        return web.json_response(
            [
                {
                    "Id": one["Id"],
                    "NetworkSettings": {"Networks": one["NetworkSettings"]["Networks"]},
                }
                for one in self.containers.values()
                if one["State"]["Running"]
            ]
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

    async def _start(self, request: web.Request) -> web.Response:
        await self.may_exit.wait()
        if (await request.json())["Tty"]:
            # The command was created without a terminal, so Docker drops its stderr.
            return web.Response(body=b"all is ")
        return web.Response(body=b"\1\0\0\0\0\0\0\7all is \2\0\0\0\0\0\0\5well\n")

    async def _exit(self, _: web.Request) -> web.Response:
        return web.json_response({"ExitCode": self.exit_code})

    def _find(self, request: web.Request) -> dict[str, Any] | None:
        asked = request.match_info["id"]
        return next((one for id_, one in self.containers.items() if id_.startswith(asked)), None)
