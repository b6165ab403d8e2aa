"""Calls the handlers of a fake agent's HTTP API without sockets, so it works in virtual time."""

import asyncio
import json

from svcmesh.api.components import Call
from svcmesh.errors import SvcmeshError
from svcmesh.net.http.encoding import error_response
from svcmesh.net.http.messages import Request, await_result
from svcmesh.net.http.routing import split_target
from tests.support.builders import new_http_api
from tests.svcmesh.api.client import Answer
from tests.svcmesh.api.fakes import FakeAgent


class DirectApi:
    def __init__(self, agent: FakeAgent | None = None) -> None:
        self.agent = agent or FakeAgent()
        self.endpoints = new_http_api(self.agent).endpoints

    def call(
        self, method, target, body=None, *, token="", origin=None, client="127.0.0.1"
    ) -> asyncio.Task[Answer]:
        """Start a request. `origin` names the agent that has forwarded it."""
        content = b"" if body is None else json.dumps(body).encode()
        request = Request(method, target, {"x-consul-token": token}, client, body=content)
        return asyncio.create_task(self._handle(request, origin))

    def get(self, target, **options) -> asyncio.Task[Answer]:
        return self.call("GET", target, **options)

    async def _handle(self, request: Request, origin: str | None) -> Answer:
        path, query, params = split_target(request.target)
        try:
            route, rest = await self.endpoints.router.find(request.method, path, query)
            call = Call(self.agent, request, route, rest, params, origin)
            response = await await_result(route.handler(call))
        except SvcmeshError as error:
            response = error_response(error)
        is_json = response.headers.get("Content-Type") == "application/json"
        value = json.loads(response.body) if is_json else None
        return Answer(response.status, response.headers, response.body, value)


def call_for(agent: object, target: str = "/", **headers: str) -> Call:
    """Return what a handler would get for a GET request, apart from the route."""
    return Call(agent, Request("GET", target, headers, body=b""), None, "", split_target(target)[2])


def now() -> float:
    """Return the event loop's time, without rounding errors."""
    return round(asyncio.get_running_loop().time(), 3)
