"""No GET route reveals an unreadable object, with any two parameters, cached or after a wait.

The routes come from the router, and their parameters from what their handlers look up, so new ones
are covered without a change here. Add a new kind of object to `markers.py`.
"""

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager
from itertools import combinations
from typing import NamedTuple

import aiohttp
import pytest

from svcmesh.api.common.forwarded_messages import PackedRequest
from svcmesh.api.fast_lookups import FastLookups
from svcmesh.net.http import dispatch
from svcmesh.net.http.routing import split_target
from svcmesh.store.state.commands import KvSet
from svcmesh.telemetry.metrics import Series
from tests.support.patience import DEADLINE_S, until
from tests.svcmesh.agent.acl_server import ADDRESS, ROOT, acl_server
from tests.svcmesh.api.markers import KINDS, NAME, MarkedObjects, markers_in

NAMED_RESOURCES = ("node", "service", "key", "session", "event", "query")
READS_ALL = 'operator = "read" agent_prefix "" { policy = "read" }' + "".join(
    f'\n{resource}_prefix "" {{ policy = "read" }}' for resource in NAMED_RESOURCES
)
READS_OTHERS = READS_ALL + "".join(
    f'\n{resource}_prefix "{NAME}" {{ policy = "deny" }}' for resource in NAMED_RESOURCES
)

ARGUMENTS = [
    *("", NAME, "open", "n1", "any", f"{NAME}/execute", f"{NAME}/explain"),
    *("service-defaults", f"service-defaults/{NAME}"),
]
"""What may follow a route that ends in a slash, apart from IDs."""
REQUIRED = (f"text={NAME[:4]}", f"source={NAME}&destination={NAME}", f"name={NAME}&by=source")
"""Tried on a route that fails without parameters."""
VALUES = ("true", "1", "1h", "")
"""A parameter gets the first of these that its route accepts, unless it has a special one."""
SPECIAL_VALUES = {"index": "1&wait=1ms", "dc": "dc1", "separator": "/", "token": "", "in": "values"}


class Reply(NamedTuple):
    status: int
    body: str
    blocking: str
    """The parameter that waits for a change to this response, if it has one."""


class RecordedParameters(dict):
    """Query parameters that add each name that is looked up to `names`."""

    def __init__(self, parameters, names):
        super().__init__(parameters)
        self._names = names

    def __contains__(self, name):
        self._names.add(name)
        return super().__contains__(name)

    def get(self, name, default=None):
        self._names.add(name)
        return super().get(name, default)


def extended(url, *parameters):
    return url + ("&" if "?" in url else "?") + "&".join(parameters)


class Crawler:
    """Finds an agent's GET requests, and sends them."""

    def __init__(self, server, session, monkeypatch):
        self.server, self.objects, self._session = server, MarkedObjects(server), session
        self._looked_up = defaultdict(set)
        monkeypatch.setattr(dispatch, "split_target", self._split_target)

    def _split_target(self, target):
        path, query, parameters = split_target(target)
        return path, query, RecordedParameters(parameters, self._looked_up[path])

    async def get(self, url, token=ROOT):
        async with self._session.get(url, headers={"X-Consul-Token": token}) as response:
            # A stream, such as the log, does not end.
            body = b"" if response.content_length is None else await response.read()
        headers = {"index": "X-Consul-Index", "hash": "X-Consul-ContentHash"}
        known = (
            f"{name}={response.headers[one]}"
            for name, one in headers.items()
            if one in response.headers
        )
        return Reply(response.status, body.decode(errors="replace"), next(known, ""))

    async def requests(self):
        """Yield URLs for every route, each with the parameters that can be added to it."""
        endpoints = self.server.agent.parts.http.endpoints
        endpoints.router.load_all()
        for method, route in sorted(endpoints.declared):
            for url in await self._urls(route) if method == "GET" else ():
                yield url, await self._parameters(url)

    async def _urls(self, route):
        """Return the URLs of a route that show different markers, or else just one."""
        if not route.endswith("/"):
            for url in [route, *(extended(route, one) for one in REQUIRED)]:
                if (await self.get(url)).status != 400:
                    return [url]
            return [route]
        found = {}
        for argument in [*ARGUMENTS, *self.objects.ids.values()]:
            if markers := markers_in((await self.get(route + argument)).body):
                found.setdefault(frozenset(markers), route + argument)
        # A parameter may turn a path without an argument into a listing.
        return dict.fromkeys([route, *(found.values() or [route + NAME])])

    async def _parameters(self, url):
        # An unknown parameter keeps the requests on the regular path, which records the names.
        url = extended(url, "unknown")
        await self.get(url)
        found = {}
        # One parameter can lead the handler to look up others.
        while names := sorted(self._looked_up[url.partition("?")[0]] - found.keys()):
            for name in names:
                for value in [SPECIAL_VALUES[name]] if name in SPECIAL_VALUES else VALUES:
                    found[name] = f"{name}={value}"
                    if (await self.get(extended(url, found[name]))).status not in (400, 500):
                        break
        return list(found.values())


@asynccontextmanager
async def crawling(monkeypatch):
    connector = aiohttp.TCPConnector(limit=0)
    async with (
        acl_server("limits { http_max_conns_per_client = 0 }") as server,
        aiohttp.ClientSession(f"http://{ADDRESS}:8500", connector=connector) as session,
    ):
        crawler = Crawler(server, session, monkeypatch)
        await crawler.objects.create()
        yield crawler


def is_leak(url, reply):
    # A response may repeat the name in its request, and a denial names its object.
    may_name = NAME in url or reply.status == 403
    return bool(markers_in(reply.body)) or (f'"{NAME}' in reply.body and not may_name)


@pytest.mark.slow
async def test_no_pair_of_parameters_reveals_an_unreadable_object(monkeypatch):
    fast_tokens, respond = set(), FastLookups.respond

    def respond_and_record(lookups, key, client):
        if (response := respond(lookups, key, client)) is not None and NAME in key[0]:
            fast_tokens.add(key[2])
        return response

    monkeypatch.setattr(FastLookups, "respond", respond_and_record)
    async with crawling(monkeypatch) as crawler:
        tokens = [await crawler.server.create_token(rules) for rules in ("", READS_OTHERS)]
        shown, tried, leaks = set(), set(), {}
        async for base, parameters in crawler.requests():
            tried |= {one.partition("=")[0] for one in parameters}
            choices = [*combinations(parameters, 1), *combinations(parameters, 2)]
            for url in [base, *(extended(base, *choice) for choice in choices)]:
                # This fills the caches, and shows whether the URL has anything to reveal.
                reply = await crawler.get(url)
                if url.startswith(("/v1/catalog/", "/v1/health/")) and is_leak(url, reply):
                    await crawler.get(url)  # Instances are cached only on their second read.
                shown |= {kind for kind, _ in markers_in(reply.body)}
                for token in tokens if is_leak(url, reply) else ():
                    if is_leak(url, narrow := await crawler.get(url, token)):
                        leaks.setdefault(base, f"{url}: {narrow.body}")
        assert not leaks, "\n".join(leaks.values())
        assert shown == set(KINDS)
        assert fast_tokens == {ROOT, *tokens}
        assert tried >= {"revision", "separator", "index", "dc", "filter", "passing"}
        assert crawler.server.agent.parts.http.counters()["hot_answers"] > 0


async def revealed_after_revocation(crawler, kind, urls):
    """Start blocking queries, take their token's policy away, and then change an object."""
    server = crawler.server
    token = await server.create_token(f'{READS_ALL} acl = "read"')
    own = (await server.http("GET", "/v1/acl/token/self", token=token)).json
    queries = [extended(url, (await crawler.get(url, token)).blocking, "wait=2s") for url in urls]
    waiting = [asyncio.create_task(crawler.get(query, token)) for query in queries]
    count_blocking = server.agent.parts.metrics.gauges[Series("http.blocking_queries")]
    await until(lambda: count_blocking() >= sum(not task.done() for task in waiting))
    await server.put(f"/v1/acl/token/{own['AccessorID']}", {"Policies": []})
    async with asyncio.timeout(DEADLINE_S):
        while (await crawler.get("/v1/agent/self", token)).status != 403:
            pass
    await crawler.objects.change(kind)
    replies = zip(queries, await asyncio.gather(*waiting), strict=True)
    return [query for query, reply in replies if (kind, "2") in markers_in(reply.body)]


@pytest.mark.slow
async def test_no_waiting_query_outlives_its_permission(monkeypatch):
    async with crawling(monkeypatch) as crawler:
        urls_by_kind = defaultdict(list)
        async for base, parameters in crawler.requests():
            others = (one for one in parameters if not one.startswith(("index=", "hash=", "wait=")))
            for url in [base, *(extended(base, one) for one in others)]:
                reply = await crawler.get(url)
                for kind, _ in markers_in(reply.body) if reply.blocking else ():
                    urls_by_kind[kind].append(url)
        assert urls_by_kind.keys() == set(KINDS)
        leaks = []
        for kind in KINDS:
            leaks += await revealed_after_revocation(crawler, kind, urls_by_kind[kind])
        assert not leaks, "\n".join(leaks)


@pytest.mark.parametrize("path", ["/v1/health/service/consul", "/v1/kv/key"])
async def test_blocked_endpoint_is_not_served_from_what_another_datacenter_has_cached(path):
    async with acl_server(f'http_config {{ block_endpoints = ["{path}"] }}') as server:
        with server.rpc(ROOT) as store:
            await store.write(KvSet("key", b"value", 0))
            for headers in [{}, {"accept-encoding": "gzip"}] * 2:
                request = PackedRequest("GET", path, headers, b"", origin="remote", run="")
                assert (await server.agent.parts.http.serve_datacenter(request, 10)).status == 200
        for _ in range(3):
            assert (await server.http("GET", path)).status == 403
