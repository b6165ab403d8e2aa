"""gRPC and HTTP/2 ping checks against a small HTTP/2 server on loopback."""

import asyncio
import gc
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import h2.config
import h2.connection
import h2.events
import pytest

from svcmesh.services.checks.runner import run_probe
from svcmesh.services.definitions.check_parsing import check_to_json, parse_check_definition
from svcmesh.services.definitions.checks import CheckDefinition, Probe
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.grpc import GrpcProbe
from svcmesh.services.probes.h2ping import H2PingProbe
from svcmesh.services.probes.http import HttpProbe
from tests.svcmesh.services.probes.probing import http, probe, run, serving


class GrpcServer(asyncio.Protocol):
    """Answers every call with these headers, data and trailers."""

    def __init__(self, data: bytes, trailers: list[tuple[str, str]], seen: list[Any]) -> None:
        self._data, self._trailers, self._seen = data, trailers, seen
        self._h2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self._h2.initiate_connection()
        transport.write(self._h2.data_to_send())

    def data_received(self, data: bytes) -> None:
        for event in self._h2.receive_data(data):
            self._seen.append(event)
            if isinstance(event, h2.events.StreamEnded):
                stream = event.stream_id
                assert stream is not None
                headers = [(":status", "200"), ("content-type", "application/grpc")]
                self._h2.send_headers(stream, headers)
                self._h2.send_data(stream, self._data)
                self._h2.send_headers(stream, self._trailers, end_stream=True)
        self.transport.write(self._h2.data_to_send())


@asynccontextmanager
async def grpc_server(
    data: bytes, *trailers: tuple[str, str], tls: ssl.SSLContext | None = None
) -> AsyncIterator[tuple[int, list[Any]]]:
    seen: list[Any] = []
    server = await asyncio.get_running_loop().create_server(
        lambda: GrpcServer(data, list(trailers), seen), "127.0.0.1", 0, ssl=tls
    )
    try:
        yield server.sockets[0].getsockname()[1], seen
    finally:
        server.close()


OK = ("grpc-status", "0")
SERVING, NOT_SERVING = b"\0\0\0\0\2\x08\1", b"\0\0\0\0\2\x08\2"
UNHEALTHY = "gRPC application didn't report service healthy"  # Consul's words


@pytest.mark.parametrize(
    ("data", "trailers", "output"),
    [
        (NOT_SERVING, [OK], UNHEALTHY),
        (b"\0\0\0\0\0", [OK], UNHEALTHY),
        (b"", [OK], UNHEALTHY),
        (b"\1\0\0\0\2\x08\1", [OK], UNHEALTHY),
        (b"", [("grpc-status", "5"), ("grpc-message", "unknown service")],
         "rpc error: code = NotFound desc = unknown service"),
        (b"", [("grpc-status", "99")], "rpc error: code = Code(99) desc = "),
        (b"", [("grpc-status", "x")], "rpc error: code = Unknown desc = "),
        (b"", [("grpc-status", "9" * 5000)], "rpc error: code = Unknown desc = "),
        (b"", [("x", "y")], "rpc error: code = Unknown desc = unexpected HTTP status code"),
        (b"x" * 10_000, [OK], UNHEALTHY),
    ],
)  # fmt: skip
def test_a_grpc_server_that_is_not_serving_is_critical(
    data: bytes, trailers: list[tuple[str, str]], output: str
) -> None:
    async def scenario() -> None:
        async with grpc_server(data, *trailers) as (port, _):
            result = await probe(GrpcProbe(f"127.0.0.1:{port}"))
            assert result.status == "critical"
            assert result.output.startswith(output)

    run(scenario())


def test_grpc_check_requests_the_service_in_its_target() -> None:
    async def scenario() -> None:
        async with grpc_server(SERVING, OK) as (port, seen):
            for target, message in (
                (f"127.0.0.1:{port}", b"\0\0\0\0\0"),
                (f"127.0.0.1:{port}/web", b"\0\0\0\0\5\x0a\3web"),
            ):
                result = await probe(GrpcProbe(target))
                assert (result.status, result.output) == (
                    "passing",
                    f"gRPC check {target}: success",
                )
                data = [e.data for e in seen if isinstance(e, h2.events.DataReceived)]
                assert data[-1] == message
            headers = next(e.headers for e in seen if isinstance(e, h2.events.RequestReceived))
            assert (b":path", b"/grpc.health.v1.Health/Check") in headers

    run(scenario())


def test_grpc_check_supports_tls(certificate: ssl.SSLContext) -> None:
    async def scenario() -> None:
        async with grpc_server(SERVING, OK, tls=certificate) as (port, _):
            target = f"127.0.0.1:{port}"
            assert (await probe(GrpcProbe(target, True, "", True))).status == "passing"
            untrusted = await probe(GrpcProbe(target, True))
            assert "authentication handshake failed: x509: " in untrusted.output

    run(scenario())


def test_no_grpc_server_is_critical(unused_port: int) -> None:
    async def scenario() -> None:
        refused = await probe(GrpcProbe(f"127.0.0.1:{unused_port}"))
        # Consul's output.
        assert refused.output == (
            "rpc error: code = Unavailable desc = connection error: desc = "
            f'"transport: Error while dialing dial tcp 127.0.0.1:{unused_port}: connect: '
            'connection refused"'
        )
        async with serving(lambda _: http("400 Bad Request")) as port:
            other = await probe(GrpcProbe(f"127.0.0.1:{port}"))
            assert other.output == "rpc error: code = Unavailable desc = connection closed"

    run(scenario())


class LateDialer(Dialer):
    """A dialer that times out just as the connection is established."""

    async def connect(self, protocol: Callable[[], Any], *_: object, **__: object) -> Any:
        protocol().connection_lost(None)
        raise TimeoutError


@pytest.mark.parametrize("source", [HttpProbe("http://h/"), GrpcProbe("h:1")], ids=["http", "grpc"])
def test_timeout_right_after_connecting_leaves_no_unhandled_exception(source: Probe) -> None:
    async def scenario() -> None:
        faults: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, fault: faults.append(fault))
        definition = CheckDefinition(id="c", name="c", source=source, timeout_s=60)
        result = await run_probe(definition, LateDialer(), output_bytes_max=4096)
        gc.collect()
        assert (result.status, faults) == ("critical", [])

    run(scenario())


def test_h2ping_passes_only_if_the_ping_is_acknowledged(certificate: ssl.SSLContext) -> None:
    async def scenario() -> None:
        async with grpc_server(b"") as (port, _):
            assert (await probe(H2PingProbe(f"127.0.0.1:{port}", False))).status == "passing"
        async with grpc_server(b"", tls=certificate) as (port, _):
            address = f"127.0.0.1:{port}"
            assert (await probe(H2PingProbe(address, tls_skip_verify=True))).status == "passing"
            assert (await probe(H2PingProbe(address))).output.startswith("x509: ")
        async with serving(lambda _: http("400 Bad Request")) as port:
            result = await probe(H2PingProbe(f"127.0.0.1:{port}", False))
            assert result.status == "critical"
            assert result.output.startswith(f"HTTP2 ping 127.0.0.1:{port}: ")

    run(scenario())


@pytest.mark.parametrize(("given", "uses_tls"), [(None, True), (True, True), (False, False)])
def test_h2ping_uses_tls_unless_disabled_and_persists_that(
    given: bool | None, uses_tls: bool
) -> None:
    body = {"name": "c", "h2ping": "a:1", "h2ping_use_tls": given, "interval": "5s"}
    check = parse_check_definition(body, where="check", strict=True)
    assert check.source == H2PingProbe("a:1", uses_tls)
    assert parse_check_definition(check_to_json(check), where="", strict=True) == check


@pytest.mark.parametrize(("uses_tls", "name"), [(True, "api.test"), (True, ""), (False, "a.test")])
def test_grpc_authority_is_the_tls_server_name_if_one_applies(
    certificate: ssl.SSLContext, uses_tls: bool, name: str
) -> None:
    async def scenario() -> None:
        async with grpc_server(SERVING, OK, tls=certificate if uses_tls else None) as (port, seen):
            address = f"127.0.0.1:{port}"
            await probe(GrpcProbe(address, uses_tls, name, tls_skip_verify=True))
        (request,) = (one for one in seen if isinstance(one, h2.events.RequestReceived))
        expected = name if uses_tls and name else address
        assert dict(request.headers or ())[b":authority"] == expected.encode()

    asyncio.run(scenario())
