"""A long path, parameter, header or body costs every route linear time and no lasting memory.

The routes come from the router. The parameters and headers of a route are those that its handler
reads, and the bodies are the seeds of `test_fuzz_routes.py`, so new ones are covered automatically.
"""

import asyncio
import gc
import itertools
import json
import logging
import time
import tracemalloc
from collections import deque
from contextlib import asynccontextmanager
from typing import NamedTuple
from urllib.parse import quote

import pytest

from svcmesh.lib.loop import bounded_dict
from svcmesh.net.http import cache
from svcmesh.net.http.routing import RequestContext
from svcmesh.store.state import prefixes
from tests.support.growth import FACTOR, RATIO_MAX, TRIALS, interrupted_if_stuck
from tests.svcmesh.api.client import all_endpoints, serving
from tests.svcmesh.api.route_seeds import ENDLESS, SEEDS
from tests.svcmesh.api.secured import ROOT, agent_with_acls, with_tokens

CHARS = 12_000
SUSPECT_S = 0.005
HEADERS = ["Accept", "Accept-Encoding", "Authorization", "Cache-Control", "Host", "Origin"]
HEADERS += ["X-Consul-Token", "X-Forwarded-For"]
ARGUMENTS = {"/v1/kv/": "k", "/v1/query/": "q/execute", "/v1/agent/check/update/": "t"}
CHANGES_THE_AGENT = {"/v1/agent/leave", "/v1/agent/join/"}
LISTED = {"/v1/kv/": "?recurse", "/v1/health/service/": "?routed"}
"""A second form of the request, which reaches other code."""
COMMON = {"dc", "index", "max_stale", "token", "wait"}
"""Parameters that one function reads for all routes. They are tried on the routes of `LISTED`."""
STATE = {
    "/v1/agent/service/register": {"ID": "s", "Name": "web"},
    "/v1/agent/check/register": {"Name": "t", "TTL": "10m"},
    "/v1/kv/k": "v",
}
GRANTS = {
    "Description": "d",
    "Policies": [{"Name": "global-management"}],
    "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}],
    "NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}],
}
ACL_SEEDS = {
    "/v1/acl/policy": [{"Name": "p", "Rules": "", "Datacenters": ["dc1"]}],
    "/v1/acl/role": [{"Name": "r", **GRANTS}],
    "/v1/acl/token": [{"ExpirationTTL": "1h", "ExpirationTime": None, "SecretID": "", **GRANTS}],
    "/v1/acl/binding-rule": [
        {"AuthMethod": "m", "Selector": "", "BindType": "role", "BindName": "r"}
    ],
    "/v1/acl/login": [{"AuthMethod": "m", "BearerToken": "t", "Meta": {"a": "b"}}],
}


class Request(NamedTuple):
    method: str
    target: str
    header: str = ""
    body: object = None

    def encode(self):
        body = b"" if self.body is None else json.dumps(self.body).encode()
        lines = [f"{self.method} {self.target} HTTP/1.1", self.header, "Host: localhost"]
        lines += [] if "?token=" in self.target else [f"X-Consul-Token: {ROOT}"]
        head = "\r\n".join([*filter(None, lines), f"Content-Length: {len(body)}"])
        return f"{head}\r\n\r\n".encode() + body


def escape(text):
    # Decoding escapes is linear, but slow enough to make every request a suspect.
    return quote(text, safe="/,:!$(){}\\")


def replacements(value):
    """Yield a name for each string, list and map, and a function that makes it long."""
    if isinstance(value, str):
        yield "", lambda text: text
    elif isinstance(value, dict):
        yield "*", lambda text: value | {f"k{n}": "v" for n in range(len(text) // 12)}
        for key, inner in value.items():
            for name, make in replacements(inner):
                yield f"{key}.{name}", lambda text, key=key, make=make: value | {key: make(text)}
    elif isinstance(value, list) and value:
        yield "*", lambda text: [numbered(value[0], n) for n in range(len(text) // 40)]
        for at, inner in enumerate(value):
            for name, make in replacements(inner):
                yield f"{at}.{name}", lambda text, at=at, make=make: [*value[:at], make(text)]


def numbered(item, number):
    if isinstance(item, dict):
        return item | {key: f"n{number}" for key in ("CheckID", "ID", "Name") if key in item}
    return f"n{number}" if isinstance(item, str) else item


def places(method, route, parameters):
    """Yield a name and a function that puts a text there, for each place in a route's requests."""
    path = route + ARGUMENTS.get(route, "web" if route.endswith("/") else "")
    bodies = (SEEDS | ACL_SEEDS).get(route, []) if method in ("PUT", "POST") else []
    base = Request(method, path, body=next(iter(bodies), None))
    if route.endswith("/"):
        for query in dict.fromkeys(["", LISTED.get(route, "")]):
            yield (
                f"path{query}",
                lambda text, q=query: base._replace(target=route + escape(text) + q),
            )
    for name in sorted(parameters):
        yield f"?{name}", lambda text, n=name: base._replace(target=f"{path}?{n}={escape(text)}")
    fields = {name: make for body in reversed(bodies) for name, make in replacements(body)}
    for name, make in fields.items():
        yield f"body {name}", lambda text, make=make: base._replace(body=make(text))
    if method == "GET" and route in ("/v1/kv/", "/v1/health/service/", "/ui/"):
        # Headers are read before a request reaches its handler.
        yield "header name", lambda text: base._replace(header=f"{quote(text, safe='')}: 1")
        for name in HEADERS:
            yield name, lambda text, name=name: base._replace(header=f"{name}: {text}")


class Connection:
    def __init__(self, base):
        self._address, self._streams = base.removeprefix("http://").split(":"), None

    async def send(self, data):
        """Send an encoded request. Return the response's status."""
        reader, writer = self._streams = self._streams or await asyncio.open_connection(
            *self._address, limit=2**22
        )
        writer.write(data)
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        _, has_length, rest = head.partition(b"content-length: ")
        if has_length and not data.startswith(b"HEAD"):
            await reader.readexactly(int(rest.partition(b"\r")[0]))
        if not has_length or b"connection: close" in head:
            await self.close()
        return int(head.split()[1])

    async def cpu_s(self, request):
        data, began_at = request.encode(), time.thread_time()
        await self.send(data)
        return time.thread_time() - began_at

    async def close(self):
        if self._streams:
            self._streams[1].transport.abort()
            self._streams = None


@pytest.fixture
def agent_with_places(monkeypatch):
    """A connection to an agent, and every place in every request, by route."""

    @asynccontextmanager
    async def start():
        read, param = set(), RequestContext.param
        agent = agent_with_acls()
        await with_tokens(agent)
        agent.remote.calls = deque(maxlen=0)
        async with serving(agent) as client:
            connection, found = Connection(client.base), {}
            await connection.send(Request("POST", "/v1/query", body=SEEDS["/v1/query"][0]).encode())
            for target, body in STATE.items():
                assert await connection.send(Request("PUT", target, body=body).encode()) == 200
            with monkeypatch.context() as patch:
                patch.setattr(
                    RequestContext, "param", lambda call, name: read.add(name) or param(call, name)
                )
                for method, route in sorted(all_endpoints(), key=lambda one: one[0] != "GET"):
                    if route not in ENDLESS | CHANGES_THE_AGENT and method != "HEAD":
                        read.clear()
                        _, make = next(places(method, route, ["stale"]))
                        await connection.send(make("web").encode())
                        # Handlers read these two through `params`, because they can be repeated.
                        read |= {"tag", "node-meta"} if "filter" in read else set()
                        read -= set() if route in LISTED else COMMON
                        found[f"{method} {route}"] = dict(places(method, route, read))
            try:
                yield connection, found
            finally:
                await connection.close()

    logging.disable()  # pytest would keep every record
    yield start()
    logging.disable(logging.NOTSET)


async def slow_places(connection, found, units):
    async def is_slow(make, unit):
        short, long = (unit * (chars // len(unit)) + "!" for chars in (CHARS, CHARS * FACTOR))
        if await connection.cpu_s(make(short)) < SUSPECT_S:
            return False
        for trial in range(TRIALS):
            # A new text each time, so that no cache answers.
            long_s, short_s = [
                await connection.cpu_s(make(f"{one}{trial}")) for one in (long, short)
            ]
            if long_s <= RATIO_MAX * short_s:
                return False
        return True

    with interrupted_if_stuck():
        return [
            f"{route}: {name}: {unit!r}"
            for route, makers in found.items()
            for name, make in makers.items()
            for unit in units
            if await is_slow(make, unit)
        ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "units",
    [["1s/a."], ["a", "1", "a/"], ["a.", "a,", ":"], ["(", "\\", "${a}"]],
    ids=" ".join,
)
async def test_cpu_time_of_every_route_is_linear_in_its_input(agent_with_places, units):
    connection, found = agent_with_places
    assert sum(map(len, found.values())) > 400
    assert await slow_places(connection, found, units) == []


@pytest.mark.slow
async def test_no_route_keeps_long_text_that_it_did_not_store(agent_with_places, monkeypatch):
    connection, found = agent_with_places
    chars, numbers, leaks = 70_000, itertools.count(), []
    monkeypatch.setattr(cache, "CACHE_BYTES_MAX", chars // 2)
    monkeypatch.setattr(bounded_dict, "LONG_KEYS_BYTES_MAX", chars // 2)
    monkeypatch.setattr(prefixes, "PREFIX_BYTES_MAX", chars // 2)

    async def keeps(make, count):
        before = tracemalloc.get_traced_memory()[0]
        for _ in range(count):
            request = make(f"a{next(numbers)}".ljust(chars, "a"))
            if await connection.send(request.encode()) == 200 and request.method != "GET":
                return False
        del request
        gc.collect()
        return tracemalloc.get_traced_memory()[0] - before > 0.7 * count * chars

    tracemalloc.start()
    try:
        for route, makers in found.items():
            for name, make in makers.items():
                # The last few requests may stay in buffers. A leak also shows with many.
                if not name.endswith("*") and await keeps(make, 1) and await keeps(make, 8):
                    leaks.append(f"{route}: {name}")
    finally:
        tracemalloc.stop()
    assert not leaks, leaks
