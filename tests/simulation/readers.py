"""The programs that read an agent's catalog, in a simulated process on the agent's host.

Pickers and templates are the real ones. The Eureka, xDS and HTTP clients send the requests of
Netflix's client, gRPC and Traefik. Each reader reports which services it has an instance of.
"""

import asyncio
import json
from contextlib import suppress
from functools import partial

import h2.connection
import h2.events
from aiohttp import ClientError, ClientSession, web

from svcmesh.client import AsyncClient
from svcmesh.client.transport import Transport
from svcmesh.integrations.templates.runner import Job
from svcmesh.integrations.xds.messages import ENDPOINTS, METHOD
from svcmesh.lib.golang.protobuf import text
from svcmesh.net.api_connection import resolve_api_connection
from tests.simulation.kernel.event_loop import EventLoop
from tests.simulation.kernel.processes import Process
from tests.support.builders import new_template_runner

HOST = "127.0.0.1"
API = f"http://{HOST}:8500"
EUREKA_PORT, XDS_PORT, WEBHOOK_PORT = 8761, 8502, 9000
POLL_S = 1.0


def agent_settings(services):
    """Return the settings with which an agent serves `Followers`."""

    def watch(path, **parameters):
        webhook = {"path": f"http://{HOST}:{WEBHOOK_PORT}/{path}"}
        return {"handler_type": "http", "http_handler_config": webhook, **parameters}

    watches = [watch(name, type="service", service=name, passingonly=True) for name in services]
    return {
        "ports": {"eureka": EUREKA_PORT, "grpc": XDS_PORT},
        "watches": [*watches, watch("", type="services")],
    }


class Followers:
    """The readers that keep a copy of the catalog. They outlive restarts of the agent."""

    def __init__(self, node, services, directory):
        self._services, self._directory = services, directory
        self._pickers = {}
        self.watched, self.watched_list, self.xds = set(), set(), set()
        self.eureka_full, self.eureka_delta = EurekaCache(), EurekaCache()
        Process(node, lambda: EventLoop().run_until_complete(self._run()))

    def picked(self):
        return {name for name, picker in self._pickers.items() if picker.instances}

    def rendered(self, name):
        path = self._directory / name
        return set(path.read_text().split()) if path.exists() else set()

    async def _run(self):
        async with ClientSession() as session, AsyncClient(API) as client:
            await asyncio.gather(
                self._serve_webhooks(),
                self._render("service", self._services),
                self._render("services", "services()"),
                _poll(partial(self.eureka_full.fetch_all, session)),
                _poll(partial(self.eureka_delta.fetch_delta, session)),
                *(self._pick(client, name) for name in self._services),
                *(_poll(partial(self._subscribe, name)) for name in self._services),
            )

    async def _pick(self, client, name):
        async with client.picker(name) as self._pickers[name]:
            await asyncio.Event().wait()

    async def _render(self, name, services):
        job = Job(self._directory / f"{name}.j2", self._directory / name)
        job.source.write_text(
            f"{{% for name in {services} if service(name) %}}{{{{ name }}}} {{% endfor %}}"
        )
        transport = Transport(resolve_api_connection(API))
        await new_template_runner(transport, [job], wait_s=0).run()

    async def _serve_webhooks(self):
        async def receive(request):
            result = await request.json()
            if name := request.path[1:]:
                _set_membership(self.watched, name, bool(result))
            else:
                self.watched_list = set(result)
            return web.Response()

        await asyncio.get_running_loop().create_server(web.Server(receive), HOST, WEBHOOK_PORT)

    async def _subscribe(self, name):
        """Follow the endpoints of a service on one xDS stream, until the agent closes it."""
        connection = h2.connection.H2Connection()
        connection.initiate_connection()
        headers = {":method": "POST", ":scheme": "http", ":path": METHOD, ":authority": HOST}
        connection.send_headers(1, [*headers.items()])
        request = text(3, name) + text(4, ENDPOINTS)
        connection.send_data(1, b"\0" + len(request).to_bytes(4) + request)
        reader, writer = await asyncio.open_connection(HOST, XDS_PORT)
        try:
            writer.write(connection.data_to_send())
            while data := await reader.read(65536):
                for event in connection.receive_data(data):
                    if isinstance(event, h2.events.DataReceived) and name.encode() in event.data:
                        _set_membership(self.xds, name, b"10.1.1." in event.data)
                writer.write(connection.data_to_send())
        finally:
            writer.close()


class EurekaCache:
    """The copy of the registry that a Eureka client keeps. An error leaves it unchanged."""

    def __init__(self):
        self._statuses = {}

    def services(self):
        return {app.lower() for (app, _), status in self._statuses.items() if status == "UP"}

    async def fetch_all(self, session):
        _, instances = await _fetch_registry(session, "apps/")
        self._statuses = {identity: one["status"] for identity, one in instances.items()}

    async def fetch_delta(self, session):
        """Apply the recent changes, and fetch everything if the counts by status then differ."""
        hash_code, instances = await _fetch_registry(session, "apps/delta")
        for identity, one in instances.items():
            self._statuses[identity] = one["status"]
            if one["actionType"] == "DELETED":
                del self._statuses[identity]
        statuses = [*self._statuses.values()]
        if hash_code != "".join(f"{one}_{statuses.count(one)}_" for one in sorted({*statuses})):
            await self.fetch_all(session)


async def _fetch_registry(session, path):
    url, headers = f"http://{HOST}:{EUREKA_PORT}/eureka/{path}", {"Accept": "application/json"}
    async with session.get(url, headers=headers, raise_for_status=True) as response:
        registry = json.loads(await response.read())["applications"]
    instances = (one for app in registry["application"] for one in app["instance"])
    return registry["apps__hashcode"], {(one["app"], one["instanceId"]): one for one in instances}


async def _poll(call):
    while True:
        with suppress(ClientError, OSError):
            await call()
        await asyncio.sleep(POLL_S)


def _set_membership(names, name, is_member):
    if is_member:
        names.add(name)
    else:
        names.discard(name)
