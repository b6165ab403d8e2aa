"""Blocking queries multiplexed over HTTP/2, against a server built on `h2`."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

import h2.config
import h2.connection
import h2.events
import pytest

from svcmesh.config.settings.consul import ConsulAddress
from svcmesh.migration.coexistence.connection import IncompleteResponseError
from svcmesh.migration.coexistence.http2 import Http2Connection
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.servers import ConsulServers
from svcmesh.net.rpc import OutgoingTlsPolicy
from tests.support.builders import new_consul_servers
from tests.svcmesh.migration.coexistence.consul import FakeConsul, FakeRequest, FakeResponse, consul
from tests.svcmesh.migration.coexistence.tracker import fine
from tests.svcmesh.net.tls.certificates import make_certificate


class Server(asyncio.Protocol):
    """An HTTP/2 server that responds when the test calls `answer`."""

    def __init__(self) -> None:
        self.h2 = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=False, header_encoding="utf-8")
        )
        self.asked: dict[str, int] = {}
        """Stream IDs by request path."""
        self.reset: list[int] = []
        self.heard = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self.h2.initiate_connection()
        self.send()

    def send(self) -> None:
        self.transport.write(self.h2.data_to_send())

    def data_received(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            if isinstance(event, h2.events.RequestReceived):
                self.asked[dict(event.headers or ())[":path"]] = event.stream_id or 0
            elif isinstance(event, h2.events.StreamReset):
                self.reset.append(event.stream_id or 0)
        self.send()
        self.heard.set()

    async def until_asked(self, *paths: str) -> None:
        while not self.asked.keys() >= {*paths}:
            self.heard.clear()
            await self.heard.wait()

    def answer(self, path: str, body: bytes) -> None:
        stream = self.asked[path]
        headers = [(":status", "200"), ("x-consul-index", "7"), ("content-length", str(len(body)))]
        self.h2.send_headers(stream, headers)
        for at in range(0, len(body), 16_384):
            self.h2.send_data(stream, body[at : at + 16_384])
        self.h2.end_stream(stream)
        self.send()


@asynccontextmanager
async def connected() -> AsyncIterator[tuple[Server, Http2Connection]]:
    loop, server = asyncio.get_running_loop(), Server()
    listener = await loop.create_server(lambda: server, "127.0.0.1", 0)
    port = listener.sockets[0].getsockname()[1]
    _, shared = await loop.create_connection(Http2Connection, "127.0.0.1", port)
    shared.begin()
    yield server, shared
    shared.abort()
    listener.close()


async def test_out_of_order_responses_reach_their_requests() -> None:
    async with connected() as (server, shared):
        asking = [
            asyncio.create_task(shared.send(ConsulRequest("GET", path), "consul", timeout_s=60.0))
            for path in ("/a", "/b")
        ]
        await server.until_asked("/a", "/b")
        long = b"x" * 1_000_000
        server.answer("/b", long)
        assert (await asking[1]).body == long
        server.answer("/a", b"[]")
        answer = await asking[0]
        assert (answer.status, answer.headers, answer.body) == (200, {"X-Consul-Index": "7"}, b"[]")


async def test_cancelling_a_request_resets_only_its_stream() -> None:
    async with connected() as (server, shared):
        asking = [
            asyncio.create_task(shared.send(ConsulRequest("GET", path), "consul", timeout_s=60.0))
            for path in ("/a", "/b")
        ]
        await server.until_asked("/a", "/b")
        asking[0].cancel()
        while not server.reset:
            server.heard.clear()
            await server.heard.wait()
        assert server.reset == [server.asked["/a"]]
        server.answer("/b", b"1")
        assert (await asking[1]).body == b"1"


async def test_lost_connection_fails_pending_requests() -> None:
    async with connected() as (server, shared):
        asking = asyncio.create_task(
            shared.send(ConsulRequest("GET", "/a"), "consul", timeout_s=60.0)
        )
        await server.until_asked("/a")
        server.transport.abort()
        with pytest.raises(IncompleteResponseError, match="connection closed by the server"):
            await asking
        assert not shared.is_open


@pytest.fixture
def https(tmp_path: Path) -> ssl.SSLContext:
    """A server TLS context, on which each test sets the ALPN protocols."""
    make_certificate(tmp_path, "server")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    return context


def client_for(address: ConsulAddress) -> ConsulServers:
    """Return a client that does not verify certificates."""
    plain, shared = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (plain, shared):
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    shared.set_alpn_protocols(["h2", "http/1.1"])
    rules = OutgoingTlsPolicy(tls=plain, shared_tls=shared)
    return new_consul_servers([address], Random(), rules=lambda: rules)


WAITING = [ConsulRequest("GET", path, waits_s=60.0) for path in ("/a", "/b")]


async def test_blocking_queries_share_one_connection_over_https(https: ssl.SSLContext) -> None:
    https.set_alpn_protocols(["h2"])
    accepted: list[Server] = []

    def accept() -> Server:
        accepted.append(Server())
        return accepted[-1]

    listener = await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0, ssl=https)
    port = listener.sockets[0].getsockname()[1]
    servers = client_for(ConsulAddress("127.0.0.1", port, has_tls=True))
    answers = [asyncio.create_task(servers.send(one)) for one in WAITING]
    while not accepted:  # noqa: ASYNC110 -- there is no event to wait for
        await asyncio.sleep(0.001)
    await accepted[0].until_asked("/a", "/b")
    for path in ("/a", "/b"):
        accepted[0].answer(path, path.encode())
    assert [(await one).body for one in answers] == [b"/a", b"/b"]
    assert len(accepted) == 1
    servers.close()
    listener.close()


async def test_server_without_http2_falls_back_to_http1(https: ssl.SSLContext) -> None:
    async def answer(asked: FakeRequest) -> FakeResponse:
        return FakeResponse(asked.target.encode())

    async with consul(answer, tls=https) as server:
        servers = client_for(server.address)
        answers = [asyncio.create_task(servers.send(one)) for one in WAITING]
        assert [(await one).body for one in answers] == [b"/a", b"/b"]
        servers.close()


async def test_query_falls_back_to_http1_when_an_http2_server_is_replaced(https) -> None:
    https.set_alpn_protocols(["h2"])
    first, replacement = Server(), FakeConsul(fine)
    loop = asyncio.get_running_loop()
    listener = await loop.create_server(lambda: first, "127.0.0.1", 0, ssl=https)
    port = listener.sockets[0].getsockname()[1]
    servers = client_for(ConsulAddress("127.0.0.1", port, has_tls=True))
    waiting = asyncio.create_task(servers.send(WAITING[0]))
    await first.until_asked("/a")

    listener.close()
    https.set_alpn_protocols(["http/1.1"])
    listener = await asyncio.start_server(replacement.serve, "127.0.0.1", port, ssl=https)
    first.transport.abort()
    # On the closed HTTP/2 connection, the retry would wait for the whole minute.
    assert (await asyncio.wait_for(waiting, 30)).status == 200
    servers.close()
    listener.close()
    await replacement.close()
