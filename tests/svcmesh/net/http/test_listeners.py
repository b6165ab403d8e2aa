"""HTTP API listeners and access restrictions, tested on real sockets."""

import asyncio
import socket
import ssl
import stat
from collections.abc import Awaitable, Callable
from contextlib import closing, nullcontext
from http.client import HTTPSConnection
from pathlib import Path

import aiohttp
import pytest
from yarl import URL

from svcmesh.api import HttpApi
from svcmesh.config import AgentConfig, load_config
from svcmesh.config.net_settings import guard_settings, http_listeners, tls_settings
from svcmesh.lib.kept_sockets import KEPT_SOCKETS
from svcmesh.net.http.encoding import ApiError
from svcmesh.net.http.guard import RequestGuard
from svcmesh.net.http.listeners import TcpAddress, UnixAddress, listen_early, listener_names
from svcmesh.net.http.settings import UnixSocketSettings
from svcmesh.net.tls.contexts import TlsMaterial
from tests.support.builders import new_http_api
from tests.support.networks import OWN_ADDRESS, needs_ipv6
from tests.svcmesh.api.fakes import FakeAgent, config
from tests.svcmesh.net.http.wire import wired
from tests.svcmesh.net.tls.certificates import make_certificate


def tls_config(folder: Path, hcl: str = "") -> AgentConfig:
    files = f'cert_file = "{folder}/agent.pem" key_file = "{folder}/agent.key"'
    return load_config({"dev": True, "hcl": ("ports { https = 8501 }", files, hcl)}, [])


def client_context(folder: Path, name: str = "") -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=str(folder / "ca.pem"))
    # The test certificates lack extensions that Python's strict mode requires.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if name:
        context.load_cert_chain(folder / f"{name}.pem", folder / f"{name}.key")
    return context


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    make_certificate(tmp_path, "ca")
    make_certificate(tmp_path, "agent", issuer="ca")
    make_certificate(tmp_path, "client", issuer="ca")
    make_certificate(tmp_path, "stranger")
    return tmp_path


def serve(
    agent_config: AgentConfig, scenario: Callable[[TlsMaterial, int], Awaitable[None]]
) -> None:
    async def main() -> None:
        tls = TlsMaterial(tls_settings(agent_config))
        server = new_http_api(FakeAgent(config=agent_config), tls=tls.https)
        [(_, port)] = await server.start([TcpAddress("127.0.0.1", 0, is_tls=True)])
        try:
            await scenario(tls, port)
        finally:
            await server.close()

    asyncio.run(main())


async def get_tls(port: int, context: ssl.SSLContext) -> int:
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"https://localhost:{port}/v1/status/leader", ssl=context) as answer,
    ):
        return answer.status


def test_https_uses_the_configured_certificate(folder: Path) -> None:
    async def scenario(_: TlsMaterial, port: int) -> None:
        assert await get_tls(port, client_context(folder)) == 200

    serve(tls_config(folder), scenario)


def test_https_client_that_is_still_sending_receives_the_413(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("svcmesh.net.http.connection.LINGER_S", 60.0)

    def upload(port: int) -> int:
        client = HTTPSConnection("localhost", port, context=client_context(folder), timeout=60)
        with closing(client):
            client.request("PUT", "/v1/kv/large", bytes(32 * 1024 * 1024))
            with client.getresponse() as response:
                return response.status

    async def scenario(_: TlsMaterial, port: int) -> None:
        assert await asyncio.to_thread(upload, port) == 413

    serve(tls_config(folder), scenario)


@pytest.mark.parametrize("name", ["", "stranger"])
def test_verify_incoming_rejects_missing_and_untrusted_certificates(
    folder: Path, name: str
) -> None:
    async def scenario(_: TlsMaterial, port: int) -> None:
        assert await get_tls(port, client_context(folder, "client")) == 200
        with pytest.raises(aiohttp.ClientError):
            await get_tls(port, client_context(folder, name))

    hcl = f'verify_incoming_https = true ca_file = "{folder}/ca.pem"'
    serve(tls_config(folder, hcl), scenario)


def test_http_is_served_at_every_address_that_is_configured() -> None:
    hcl = 'addresses { http = "unix:///run/svcmesh.sock 127.0.0.9" } ports { http = 8555 }'
    assert http_listeners(load_config({"dev": True, "hcl": (hcl,)}, [])) == [
        UnixAddress(Path("/run/svcmesh.sock")),
        TcpAddress("127.0.0.9", 8555),
    ]


def test_request_before_server_start_waits_and_is_served() -> None:
    with socket.create_server((OWN_ADDRESS, 0)) as found:
        address = TcpAddress(*found.getsockname())

    async def main() -> None:
        KEPT_SOCKETS.keep_only(listener_names([address], UnixSocketSettings()))
        listen_early([address])
        reader, writer = await asyncio.open_connection(address.host, address.port)
        writer.write(b"GET /v1/status/leader HTTP/1.0\r\n\r\n")
        server = new_http_api(FakeAgent())
        await server.start([address])
        assert (await reader.read()).startswith(b"HTTP/1.1 200 ")
        writer.close()
        await server.close()

    try:
        asyncio.run(main())
    finally:
        KEPT_SOCKETS.release()


@needs_ipv6
@pytest.mark.parametrize("beside", [(), (TcpAddress("127.0.0.1", 0),)])
def test_the_ipv6_wildcard_serves_both_families(beside: tuple[TcpAddress, ...]) -> None:
    async def main() -> None:
        server = new_http_api(FakeAgent())
        bound = await server.start([TcpAddress("::", 0), *beside])
        for host, port in (("::1", bound[0][1]), ("127.0.0.1", bound[-1][1])):
            reader, writer = await asyncio.open_connection(host, port)
            writer.write(b"GET /v1/status/leader HTTP/1.0\r\n\r\n")
            assert (await reader.read()).startswith(b"HTTP/1.1 200 ")
            writer.close()
        await server.close()

    asyncio.run(main())


def test_unix_socket_has_its_configured_mode_and_is_removed_on_close(tmp_path: Path) -> None:
    path = tmp_path / "http.sock"
    given = load_config(
        {
            "dev": True,
            "hcl": (f'addresses {{ http = "unix://{path}" }} unix_sockets {{ mode = "0700" }}',),
        },
        [],
    )

    async def main() -> None:
        server = new_http_api(FakeAgent(config=given))
        for _ in range(2):
            await server.start([UnixAddress(path)])
            assert stat.S_IMODE(path.stat().st_mode) == 0o700
            async with (
                aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(path))) as session,
                session.get("http://agent/v1/status/leader") as answer,
            ):
                assert answer.status == 200
            await server.close()
            assert not path.exists()

    asyncio.run(main())


def test_stale_socket_is_replaced_but_a_regular_file_is_not(tmp_path: Path) -> None:
    path = tmp_path / "http.sock"

    async def main(server: HttpApi) -> None:
        await server.start([UnixAddress(path)])
        await server.close()

    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(path))
    asyncio.run(main(new_http_api(FakeAgent())))
    path.write_text("precious")
    with pytest.raises(OSError, match="in use"):
        asyncio.run(main(new_http_api(FakeAgent())))
    assert path.read_text() == "precious"


def test_http_config_blocks_endpoints_restricts_writes_and_adds_headers() -> None:
    given = load_config(
        {
            "dev": True,
            "hcl": (
                'http_config { block_endpoints = ["/v1/agent/mem"] '
                'allow_write_http_from = ["10.0.0.0/8"] response_headers { X-Test = "a b" } }',
            ),
        },
        [],
    )

    async def main() -> None:
        server = new_http_api(FakeAgent(config=given))
        [(host, port)] = await server.start([TcpAddress("127.0.0.1", 0)])

        async def call(method: str, path: str) -> tuple[int, str]:
            url = URL(f"http://{host}:{port}{path}", encoded=True)
            async with (
                aiohttp.ClientSession() as session,
                session.request(method, url) as answer,
            ):
                assert answer.headers["X-Test"] == "a b"
                return answer.status, await answer.text()

        blocked = (403, "Endpoint is blocked by agent configuration")
        assert await call("GET", "/v1/agent/members") == blocked
        assert await call("GET", "/v1/agent/%6dembers") == blocked
        assert (await call("GET", "/v1/catalog/nodes"))[0] == 200
        assert (await call("GET", "/v1/catalog/nodes"))[0] == 200, "also from the cache"
        assert await call("PUT", "/v1/agent/leave") == (403, "Access is restricted")
        await server.close()

    asyncio.run(main())


FORM = "text/plain;charset=UTF-8"


@pytest.mark.parametrize(
    ("method", "headers", "opened", "may"),
    [
        ("POST", {"origin": "http://evil.example", "content-type": FORM}, False, False),
        ("POST", {"origin": "null"}, False, False),
        ("POST", {"origin": "http://evil.example", "content-type": FORM}, True, True),
        ("POST", {"origin": "http://evil", "content-type": "application/json"}, False, True),
        ("POST", {"origin": "http://127.0.0.1:8500", "content-type": FORM}, False, True),
        ("POST", {"content-type": FORM}, False, True),
        ("PUT", {"origin": "http://evil.example"}, False, True),
    ],
)
def test_cross_origin_post_without_preflight_is_rejected(
    method: str, headers: dict[str, str], opened: bool, may: bool
) -> None:
    shared = 'http_config { response_headers { "Access-Control-Allow-Origin" = "*" } }'
    given = load_config({"dev": True, "hcl": (shared,) if opened else ()}, [])
    rules = RequestGuard(guard_settings(given), hosts=())
    with nullcontext() if may else pytest.raises(ApiError, match="Cross-origin"):
        rules.check_origin(method, {"host": "127.0.0.1:8500"} | headers)


@pytest.mark.parametrize(
    ("networks", "client", "may"),
    [
        ((), "192.0.2.1", True),
        (("10.0.0.0/8",), "10.1.2.3", True),
        (("10.0.0.0/8",), "::ffff:10.1.2.3", True),
        (("10.0.0.0/8",), "192.0.2.1", False),
        (("10.0.0.0/8", "fd00::/8"), "fd00::1%eth0", True),
        (("10.0.0.0/8",), None, False),
    ],
)
def test_writes_are_allowed_only_from_configured_networks(
    networks: tuple[str, ...], client: str | None, may: bool
) -> None:
    rules = RequestGuard(guard_settings(config(**{"allow-write-http-from": networks})), hosts=())
    rules.check("GET", "/v1/x", client)
    with nullcontext() if may else pytest.raises(ApiError, match="Access is restricted"):
        rules.check("PUT", "/v1/x", client)


@pytest.mark.parametrize("name", ["content-type", "X-CONSUL-DEFAULT-ACL-POLICY"])
async def test_configured_header_replaces_a_built_in_one_regardless_of_case(name):
    settings = f'http_config {{ response_headers {{ "{name}" = "configured" }} }}'
    given = load_config({"dev": True, "hcl": (settings,)}, [])
    async with wired(FakeAgent(config=given)) as wire:
        head, _ = await wire.exchange(b"GET /v1/catalog/nodes HTTP/1.1\r\nHost: localhost\r\n\r\n")
    lines = [line for line in head.decode().lower().splitlines() if line.startswith(name.lower())]
    assert lines == [f"{name.lower()}: configured"]
