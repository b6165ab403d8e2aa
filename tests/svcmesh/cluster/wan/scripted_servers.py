"""An RPC pool whose servers respond from a script, for use in virtual time."""

import asyncio
from math import inf
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from svcmesh.cluster.wan.messages import GetLink, Link, Ping
from svcmesh.cluster.wan.server_failures import ServerAddress
from svcmesh.net.rpc.token_context import TOKEN

LOCAL, REMOTE = ServerAddress(("a", 8300), ""), ServerAddress(("x", 8300), "dc2")


class ScriptedPool:
    """Each keyword is a host name, `ping` or `link`, and lists its responses. The last one repeats.

    A response is a result or an exception, or a delay in seconds and one of those.
    """

    sends_tokens_remotely = True

    def __init__(self, **responses):
        self._responses = {
            name: list(each) for name, each in ({"link": [Link()]} | responses).items()
        }
        self.calls, self.pings, self.measured_s = [], [], 0.0
        self.connect, self.drop = AsyncMock(), Mock()

    async def call(self, to, request, **options):
        name = {Ping: "ping", GetLink: "link"}.get(type(request), to[0])
        now = round(asyncio.get_running_loop().time(), 3)
        if name == "ping":
            self.pings.append(now)
        elif name != "link":
            self.calls.append(SimpleNamespace(host=name, at=now, token=TOKEN.get(), **options))
        responses = self._responses.get(name, [name])
        response = responses.pop(0) if len(responses) > 1 else responses[0]
        if isinstance(response, tuple):
            response = await asyncio.sleep(*response)
        if isinstance(response, Exception):
            raise response
        return response

    def is_connected(self, *_):
        return True

    def round_trip_s(self, *_):
        return self.measured_s

    def received_bytes(self, *_):
        return 0

    def transferred_at(self, *_):
        return -inf
