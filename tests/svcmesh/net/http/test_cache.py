"""Cached responses are identical to fresh ones, and are never older than the catalog."""

import pytest

from svcmesh.catalog.records import NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.catalog.view.topics import NODES
from svcmesh.net.http.cache import BODY_BYTES_MAX, CACHE_BYTES_MAX, CachedResponse, ResponseCache
from svcmesh.net.http.messages import Response
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.net.http.wire import Wire, head_lines, run

WEB = b"GET /v1/health/service/web HTTP/1.1\r\nHost: localhost\r\n\r\n"
REPEATS = 4
"""The first two responses are built. Later requests hit the cache, and skip the parser."""


def test_response_is_cached_until_the_catalog_changes() -> None:
    async def scenario(wire: Wire) -> None:
        first, *others = [await wire.exchange(WEB) for _ in range(REPEATS)]
        assert wire.fast_path_hits == 2
        for other in others:
            assert head_lines(other[0]) == head_lines(first[0])
            assert other[1] == first[1]
        assert b'"web1"' in first[1]
        wire.register("web2")
        assert b'"web2"' in (await wire.exchange(WEB))[1]

    run(scenario)


def test_change_to_a_different_service_does_not_invalidate_the_cache() -> None:
    async def scenario(wire: Wire) -> None:
        for _ in range(REPEATS):
            await wire.exchange(WEB)
        wire.register("db1", name="db")
        await wire.exchange(WEB)
        assert wire.fast_path_hits == 3

    run(scenario)


def test_gzip_and_plain_responses_are_cached_separately() -> None:
    zipped = WEB.replace(b"Host: localhost", b"Host: localhost\r\nAccept-Encoding: gzip")

    async def scenario(wire: Wire) -> None:
        wire.register("web2")
        wire.register("web3")
        for _ in range(REPEATS):
            assert b"Content-Encoding: gzip" in (await wire.exchange(zipped))[0]
            assert b"Content-Encoding" not in (await wire.exchange(WEB))[0]
        assert wire.fast_path_hits == 4

    run(scenario)


def test_disallowed_host_header_gets_no_cached_response() -> None:
    async def scenario(wire: Wire) -> None:
        for _ in range(REPEATS):
            await wire.exchange(WEB)
        head, _ = await wire.exchange(WEB.replace(b"localhost", b"evil.example"))
        assert head.startswith(b"HTTP/1.1 403 ")

    run(scenario)


@pytest.mark.parametrize("cut", [1, 20, len(WEB) - 1])
def test_fragmented_request_is_served_after_repeated_requests(cut: int) -> None:
    async def scenario(wire: Wire) -> None:
        whole = [await wire.exchange(WEB) for _ in range(REPEATS)]
        wire.writer.write(WEB[:cut])
        # Make the server read this fragment separately.
        await wire.other_connection_has_been_served()
        assert (await wire.exchange(WEB[cut:]))[1] == whole[0][1]
        assert (await wire.exchange(WEB))[1] == whole[0][1]

    run(scenario)


def test_pipelined_requests_are_answered_in_order() -> None:
    nodes = WEB.replace(b"health/service/web", b"catalog/nodes")

    async def scenario(wire: Wire) -> None:
        for _ in range(REPEATS):
            web, node_list = await wire.exchange(WEB), await wire.exchange(nodes)
        # The first request has a different query string, so it is not cached.
        wire.writer.write(nodes.replace(b"nodes", b"nodes?a=b") + WEB + nodes)
        bodies = [(await wire.read())[1] for _ in range(3)]
        assert bodies == [node_list[1], web[1], node_list[1]]

    run(scenario)


def test_repeated_pipelined_requests_are_all_served() -> None:
    nodes = WEB.replace(b"health/service/web", b"catalog/nodes")

    async def scenario(wire: Wire) -> None:
        web, node_list = await wire.exchange(WEB), await wire.exchange(nodes)
        for _ in range(REPEATS):
            wire.writer.write(WEB + nodes)
            assert [(await wire.read())[1] for _ in range(2)] == [web[1], node_list[1]]

    run(scenario)


def test_body_that_equals_a_cached_request_is_not_treated_as_a_request() -> None:
    put = (
        b"PUT /v1/agent/service/register HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
        % len(WEB)
    )

    async def scenario(wire: Wire) -> None:
        for _ in range(REPEATS):
            await wire.exchange(WEB)
        wire.writer.write(put)
        await wire.other_connection_has_been_served()
        # The body looks exactly like a repeated request.
        assert (await wire.exchange(WEB))[0].startswith(b"HTTP/1.1 400 ")
        assert (await wire.exchange(WEB))[0].startswith(b"HTTP/1.1 200 ")

    run(scenario)


def test_body_that_equals_the_previous_input_is_not_treated_as_a_request() -> None:
    head = b"PUT /v1/catalog/nodes HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
    both = WEB + head % len(WEB + head % 100)

    async def scenario(wire: Wire) -> None:
        for _ in range(2):
            await wire.exchange(WEB)
        assert (await wire.exchange(both))[0].startswith(b"HTTP/1.1 200 ")
        # The second copy is the body of the PUT that the first copy ended with.
        assert (await wire.exchange(both))[0].startswith(b"HTTP/1.1 405 ")
        assert (
            b'"Node":"e"'
            in (await wire.exchange(WEB.replace(b"health/service/web", b"catalog/nodes")))[1]
        )
        assert wire.fast_path_hits == 1

    run(scenario)


@pytest.mark.parametrize("name", ["traceparent", "X-Request-Id", "User-Agent"])
def test_irrelevant_headers_do_not_prevent_cache_hits(name: str) -> None:
    async def scenario(wire: Wire) -> None:
        for number in range(6):
            await wire.exchange(WEB.replace(b"Host", b"%s: %d\r\nHost" % (name.encode(), number)))
        assert wire.fast_path_hits == 4

    run(scenario)


@pytest.mark.parametrize(
    ("field", "status"),
    [
        (b"Cache-Control: max-age=x", b"400"),
        (b"CACHE-CONTROL: max-age=x", b"400"),
        (b"Cache-Control: max-age=1", b"200"),
    ],
)
def test_relevant_headers_bypass_the_fast_path(field: bytes, status: bytes) -> None:
    async def scenario(wire: Wire) -> None:
        await wire.exchange(WEB)
        for _ in range(REPEATS):
            head, _ = await wire.exchange(WEB.replace(b"Host", field + b"\r\nHost"))
            assert head.startswith(b"HTTP/1.1 " + status)
        assert wire.fast_path_hits == 0

    run(scenario)


@pytest.mark.parametrize("field", [b"Connection: keep-alive", b"connection: Keep-Alive, TE"])
def test_keep_alive_header_does_not_prevent_cache_hits(field):
    async def scenario(wire):
        for _ in range(REPEATS):
            await wire.exchange(WEB.replace(b"Host", field + b"\r\nHost"))
        assert wire.fast_path_hits == 2

    run(scenario)


@pytest.mark.parametrize(
    "request_end",
    [
        b"HTTP/1.1\r\nConnection: close",
        b"HTTP/1.1\r\nconnection: TE, Close",
        b"HTTP/1.1\r\nConnection: keep-alive\r\nConnection: close",
        b"HTTP/1.0",
    ],
)
def test_connection_closes_on_request_although_the_response_is_cached(request_end):
    async def scenario(wire):
        _, body = await wire.exchange(WEB)
        assert (await wire.exchange(WEB.replace(b"HTTP/1.1", request_end)))[1] == body
        assert await wire.reader.read() == b""

    run(scenario)


def test_http_1_0_client_is_told_that_its_connection_stays_open():
    request = WEB.replace(b"HTTP/1.1", b"HTTP/1.0\r\nConnection: keep-alive")

    async def scenario(wire):
        for _ in range(REPEATS):
            head, _ = await wire.exchange(request)
            assert b"Connection: keep-alive" in head_lines(head)

    run(scenario)


def test_cache_size_is_limited_and_large_responses_are_not_cached() -> None:
    agent = FakeAgent()
    agent.change(ExternalNode("e"), NodeRecord(name="e", address="a", datacenter="dc1"))
    agent.change(ExternalNode("e"), ServiceRecord(id="s", name="s"))
    cache = ResponseCache(agent.view)
    index = agent.view.topic_index([NODES])
    body = b"x" * 100_000
    for number in range(200):
        cache.put((str(number), False), CachedResponse((NODES,), index, Response(body)))
    cached = [n for n in range(200) if cache.get((str(n), False)) is not None]
    assert 0 < len(cached) * len(body) <= CACHE_BYTES_MAX
    assert cached[-1] == 199
    large = Response(b"x" * (BODY_BYTES_MAX + 1))
    cache.put(("large", False), CachedResponse((NODES,), index, large))
    assert cache.get(("large", False)) is None


@pytest.mark.parametrize("ignored", [b"wait=1s", b"index=0", b"token="])
def test_parameter_after_a_semicolon_is_part_of_the_cache_key(ignored: bytes) -> None:
    filtered = WEB.replace(b"/web", b"/web?%s;tag=missing" % ignored)

    async def scenario(wire: Wire) -> None:
        for _ in range(2):
            assert (await wire.exchange(filtered))[1] == b"[]"
            assert b'"web1"' in (await wire.exchange(WEB))[1]

    run(scenario)
