"""Probes against small servers on loopback, with Consul's recorded outputs."""

import asyncio
import gc
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from weakref import ref

import h2.config
import h2.connection
import h2.events
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from svcmesh.services.checks.runner import run_probe
from svcmesh.services.definitions.check_parsing import check_to_json, parse_check_definition
from svcmesh.services.definitions.checks import CheckDefinition, Probe
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.grpc import GrpcProbe
from svcmesh.services.probes.h2ping import H2PingProbe
from svcmesh.services.probes.http import HttpProbe
from svcmesh.services.probes.kind import ProbeResult
from svcmesh.services.probes.script import ScriptProbe
from svcmesh.services.probes.tcp import TcpProbe
from svcmesh.services.probes.udp import UdpProbe
from tests.interop.processes import wait_until
from tests.pipes import LivenessPipe

Answer = Callable[[bytes], bytes]


def run(scenario: Coroutine[Any, Any, None]) -> None:
    async def main() -> None:
        async with asyncio.timeout(60):
            await scenario
            # Wait for the servers' tasks to finish too.
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(main())


async def probe(
    source: Probe, *, timeout_s: float = 5.0, output_bytes_max: int = 4096
) -> ProbeResult:
    dialer = Dialer()
    try:
        definition = CheckDefinition(id="c", name="c", source=source, timeout_s=timeout_s)
        return await run_probe(definition, dialer, output_bytes_max=output_bytes_max)
    finally:
        dialer.close()


@asynccontextmanager
async def serving(
    answer: Answer, *, tls: ssl.SSLContext | None = None, until: bytes = b"\r\n\r\n"
) -> AsyncIterator[int]:
    """Run a server that reads a request up to `until`, responds, and closes the connection."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request = await reader.readuntil(until)
            writer.write(answer(request))
            await writer.drain()
        except (asyncio.IncompleteReadError, ConnectionError):
            pass
        finally:
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()


@pytest.fixture
def unused_port() -> Iterator[int]:
    """Reserve a port without listening on it, so that connections are refused."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield taken.getsockname()[1]


def http(status: str, body: bytes = b"", *headers: str) -> bytes:
    lines = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", *headers, "", ""]
    return "\r\n".join(lines).encode() + body


# -- HTTP ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("answer", "status", "output"),
    [
        (http("200 OK", b"all good\n"), "passing", "200 OK Output: all good\n"),
        (http("204 No Content"), "passing", "204 No Content Output: "),
        (http("299 Strange Thing"), "passing", "299 Strange Thing Output: "),
        (http("429 Too Many Requests", b"slow"), "warning", "429 Too Many Requests Output: slow"),
        (http("404 Not Found", b"no"), "critical", "404 Not Found Output: no"),
        (http("304 Not Modified"), "critical", "304 Not Modified Output: "),
        (http("500 Oh", b"\xff\xfeok"), "critical", "500 Oh Output: \ufffd\ufffdok"),
        (b"HTTP/1.1 200 OK\r\n\r\nuntil the end", "passing", "200 OK Output: until the end"),
        (
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
            b"3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n",
            "passing",
            "200 OK Output: abcde",
        ),
        # As in Consul, the status line determines the result even if the body is broken.
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc", "passing", "200 OK Output: abc"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nok", "passing", "200 OK Output: "),
        # Bare newlines, as shell scripts write them.
        (b"HTTP/1.1 200 OK\nX-A: 1\n\nfine\n", "passing", "200 OK Output: fine\n"),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + http("200 OK", b"x"), "passing", "200 OK Output: x"),
    ],
)
def test_http_check_status_follows_the_status_code(answer: bytes, status: str, output: str) -> None:
    async def scenario() -> None:
        async with serving(lambda _: answer) as port:
            url = f"http://127.0.0.1:{port}/health"
            result = await probe(HttpProbe(url))
            assert (result.status, result.output) == (status, f"HTTP GET {url}: {output}")

    run(scenario())


def test_request_body_is_not_retained() -> None:
    """A watch handler sends a different body each time, possibly megabytes in size."""

    class Body(str):
        """A string that supports weak references."""

    async def scenario() -> None:
        async with serving(lambda _: http("200 OK")) as port:
            body = Body("x" * 1000)
            followed = ref(body)
            await probe(HttpProbe(f"http://127.0.0.1:{port}/", "POST", body=body))
            del body
            gc.collect()
            assert followed() is None

    run(scenario())


def test_request_has_the_configured_method_headers_and_body() -> None:
    async def scenario() -> None:
        seen: list[bytes] = []

        def answer(request: bytes) -> bytes:
            seen.append(request)
            return http("200 OK")

        async with serving(answer) as port:
            header = (("X-Probe", ("yes", "no")), ("Host", ("web.example",)))
            await probe(HttpProbe(f"http://u:p@127.0.0.1:{port}/a?b=c", "PUT", header, "hello"))
            lines = seen[0].decode().split("\r\n")
            assert lines[0] == "PUT /a?b=c HTTP/1.1"
            assert {"X-Probe: yes", "X-Probe: no", "Host: web.example"} <= set(lines)
            assert {"Content-Length: 5", "Authorization: Basic dTpw"} <= set(lines)
            assert "User-Agent: Consul Health Check" in lines
            assert sum(line.startswith("Host") for line in lines) == 1

    run(scenario())


@pytest.mark.parametrize(
    ("probe_of", "output"),
    [
        # Consul's output.
        (HttpProbe("not a url"), 'Get "not a url": unsupported protocol scheme ""'),
        (
            HttpProbe("ftp://127.0.0.1/"),
            'Get "ftp://127.0.0.1/": unsupported protocol scheme "ftp"',
        ),
        (HttpProbe("http://"), 'Get "http://": http: no Host in request URL'),
        (HttpProbe("http://127.0.0.1/", "B AD"), 'net/http: invalid method "B AD"'),
        (
            HttpProbe("http://127.0.0.1/", header=(("X", ("a\r\nY: b",)),)),
            'Get "http://127.0.0.1/": net/http: invalid header field value for "X"',
        ),
        (
            HttpProbe("http://127.0.0.1/", header=(("X: y\r\nZ", ("a",)),)),
            'Get "http://127.0.0.1/": net/http: invalid header field name "X: y\r\nZ"',
        ),
        (HttpProbe("http://127.0.0.1/a\r\nX: y"), 'parse "http://127.0.0.1/a\r\nX: y": '),
        (HttpProbe("http://127.0.0.1:99999/"), 'parse "http://127.0.0.1:99999/": '),
        (HttpProbe("http://[::1/"), 'parse "http://[::1/": '),
    ],
)
def test_invalid_request_is_critical_with_the_reason(probe_of: HttpProbe, output: str) -> None:
    async def scenario() -> None:
        result = await probe(probe_of)
        assert result.status == "critical"
        assert result.output.startswith(output)

    run(scenario())


def test_redirects_are_followed_and_loops_stop() -> None:
    def answer(request: bytes) -> bytes:
        path = request.split()[1]
        if path == b"/there":
            return http("200 OK", request.split()[0])
        where = {b"/relative": "there", b"/see-other": "/there", b"/ring": "/ring"}.get(path)
        headers = [f"Location: {where}"] if where else []
        return http("303 See Other" if path == b"/see-other" else "307 Moved", b"", *headers)

    async def scenario() -> None:
        async with serving(answer) as port:
            base = f"http://127.0.0.1:{port}"
            result = await probe(HttpProbe(f"{base}/relative", "POST"))
            assert result.output == f"HTTP POST {base}/relative: 200 OK Output: POST"
            result = await probe(HttpProbe(f"{base}/see-other", "POST"))
            assert result.output == f"HTTP POST {base}/see-other: 200 OK Output: GET"
            ring = await probe(HttpProbe(f"{base}/ring"))
            assert (ring.status, ring.output.endswith("stopped after 10 redirects")) == (
                "critical",
                True,
            )
            nowhere = await probe(HttpProbe(f"{base}/nowhere"))
            assert nowhere.output.endswith("307 response missing Location header")

    run(scenario())


def test_secrets_do_not_follow_a_redirect_to_another_host() -> None:
    async def scenario() -> None:
        seen: list[bytes] = []

        def other(request: bytes) -> bytes:
            seen.append(request.lower())
            return http("200 OK")

        async with serving(other) as there:
            moved = http("302 Found", b"", f"Location: http://localhost:{there}/")
            async with serving(lambda _: moved) as port:
                header = (("Authorization", ("secret",)), ("X-Plain", ("kept",)))
                result = await probe(HttpProbe(f"http://127.0.0.1:{port}/", header=header))
                assert result.status == "passing"
        assert b"secret" not in seen[0]
        assert b"x-plain: kept" in seen[0]

    run(scenario())


@pytest.mark.parametrize(
    "garbage",
    [
        b"",
        b"HTTP/1.1 200",
        bytes(100),
        b"SSH-2.0-OpenSSH\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n",
        b"HTTP/1.1 200 OK\r\nX: " + b"y" * 400_000,
    ],
    ids=["nothing", "half", "zeros", "ssh", "short", "endless-header"],
)
def test_malformed_response_is_critical(garbage: bytes) -> None:
    async def scenario() -> None:
        async with serving(lambda _: garbage) as port:
            assert (await probe(HttpProbe(f"http://127.0.0.1:{port}/"))).status == "critical"

    run(scenario())


def test_output_is_the_end_of_the_body_and_reading_is_bounded() -> None:
    async def scenario() -> None:
        body = b"a" * 5000 + b"the end"
        async with serving(lambda _: http("200 OK", body)) as port:
            url = f"http://127.0.0.1:{port}/"
            result = await probe(HttpProbe(url), output_bytes_max=100)
            assert result.output == f"HTTP GET {url}: 200 OK Output: {'a' * 93}the end"
        endless = b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * 10_000_000
        async with serving(lambda _: endless) as port:
            result = await probe(HttpProbe(f"http://127.0.0.1:{port}/"), output_bytes_max=100)
            assert result.status == "passing"

    run(scenario())


def test_unfinished_body_is_accepted_shortly_before_the_timeout() -> None:
    async def stays(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # As a shell's `nc -l` does.
        writer.write(b"HTTP/1.1 200 OK\r\n\r\nwell")
        await reader.read()
        writer.close()

    async def scenario() -> None:
        server = await asyncio.start_server(stays, "127.0.0.1", 0)
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        result = await probe(HttpProbe(url), timeout_s=1.0)
        assert (result.status, result.output) == ("passing", f"HTTP GET {url}: 200 OK Output: well")
        server.close()

    run(scenario())


def test_refused_connection_and_timeout_have_consul_output(unused_port: int) -> None:
    async def hangs(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()
        await writer.wait_closed()

    async def scenario() -> None:
        refused = await probe(HttpProbe(f"http://127.0.0.1:{unused_port}/x"))
        # This output and the next are Consul's.
        why = f"dial tcp 127.0.0.1:{unused_port}: connect: connection refused"
        assert refused.output == f'Get "http://127.0.0.1:{unused_port}/x": {why}'
        server = await asyncio.start_server(hangs, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        silent = await probe(HttpProbe(f"http://127.0.0.1:{port}/"), timeout_s=0.05)
        assert silent.output == (
            f'Get "http://127.0.0.1:{port}/": context deadline exceeded '
            "(Client.Timeout exceeded while awaiting headers)"
        )
        server.close()

    run(scenario())


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> ssl.SSLContext:
    """Return a server TLS context with a self-signed certificate for web.example."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "web.example")])
    now = datetime.now(UTC)
    cert = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=1))
        .sign(key, hashes.SHA256())
    )
    directory = tmp_path_factory.mktemp("tls")
    path = directory / "pair.pem"
    path.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        + cert.public_bytes(serialization.Encoding.PEM)
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path)
    context.set_alpn_protocols(["h2", "http/1.1"])
    return context


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion.TLSv1")
def test_service_with_tls_1_0_passes(certificate: ssl.SSLContext) -> None:
    async def scenario() -> None:
        async with serving(lambda _: http("200 OK"), tls=certificate) as port:
            old = HttpProbe(f"https://127.0.0.1:{port}/", tls_skip_verify=True)
            assert (await probe(old)).status == "passing"

    newest = certificate.maximum_version
    certificate.set_ciphers("DEFAULT:@SECLEVEL=0")
    certificate.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    certificate.maximum_version = ssl.TLSVersion.TLSv1
    try:
        run(scenario())
    finally:
        certificate.maximum_version = newest


def test_redirect_is_the_final_response_if_redirects_are_disabled() -> None:
    def answer(request: bytes) -> bytes:
        return http("200 OK") if b"/new" in request else http("302 Found", b"", "Location: /new")

    async def scenario() -> None:
        async with serving(answer) as port:
            url = f"http://127.0.0.1:{port}/"
            assert (await probe(HttpProbe(url))).status == "passing"
            result = await probe(HttpProbe(url, disables_redirects=True))
            assert result.status == "critical"
            assert "302 Found" in result.output

    run(scenario())


def test_tcp_check_with_tls_requires_a_handshake(certificate: ssl.SSLContext) -> None:
    async def scenario() -> None:
        async with serving(lambda _: b"", tls=certificate) as port:
            address = f"127.0.0.1:{port}"
            result = await probe(TcpProbe(address, uses_tls=True, tls_skip_verify=True))
            assert result.status == "passing"
            assert result.output == f"TCP+TLS connect {address}: Success"
            assert (await probe(TcpProbe(address, uses_tls=True))).output.startswith("x509: ")
        async with serving(lambda _: http("400 Bad Request"), until=b"\x16") as port:
            plain = TcpProbe(f"127.0.0.1:{port}", uses_tls=True, tls_skip_verify=True)
            assert (await probe(plain)).status == "critical"

    run(scenario())


def test_a_certificate_is_verified_unless_that_is_skipped(certificate: ssl.SSLContext) -> None:
    async def scenario() -> None:
        async with serving(lambda _: http("200 OK"), tls=certificate) as port:
            url = f"https://127.0.0.1:{port}/"
            untrusted = await probe(HttpProbe(url))
            assert untrusted.status == "critical"
            assert untrusted.output.startswith(f'Get "{url}": x509: ')
            skipping = HttpProbe(url, tls_skip_verify=True, tls_server_name="web.example")
            assert (await probe(skipping)).status == "passing"
        # The first byte of a ClientHello.
        async with serving(lambda _: http("400 Bad Request"), until=b"\x16") as port:
            plain = await probe(HttpProbe(f"https://127.0.0.1:{port}/"))
            assert plain.output.endswith("tls: first record does not look like a TLS handshake")

    run(scenario())


# -- TCP and UDP --------------------------------------------------------------------------------


def test_tcp_check_passes_only_if_the_connection_is_accepted(unused_port: int) -> None:
    async def scenario() -> None:
        async with serving(lambda _: b"") as port:
            result = await probe(TcpProbe(f"127.0.0.1:{port}"))
            assert (result.status, result.output) == (
                "passing",
                f"TCP connect 127.0.0.1:{port}: Success",
            )
        refused = await probe(TcpProbe(f"localhost:{unused_port}"))
        assert (refused.status, refused.output) == (
            "critical",
            f"dial tcp 127.0.0.1:{unused_port}: connect: connection refused",
        )

    run(scenario())


@pytest.mark.parametrize(
    ("address", "output"),
    [
        ("nohostport", "dial tcp: address nohostport: missing port in address"),
        ("::1:80", "dial tcp: address ::1:80: too many colons in address"),
        ("127.0.0.1:no-such-service", "dial tcp: lookup tcp/no-such-service: unknown port"),
        ("127.0.0.1:99999", "dial tcp: address 99999: invalid port"),
        ("no.such.host.invalid:80", "dial tcp: lookup no.such.host.invalid: "),
    ],
)
def test_invalid_address_is_critical_with_the_reason(
    address: str, output: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    lookup = socket.getaddrinfo

    # The host's real resolver may take longer than the check's timeout.
    def refuse(host: str, *rest: Any, **more: Any) -> object:  # passed on
        if host.endswith(".invalid"):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return lookup(host, *rest, **more)

    monkeypatch.setattr(socket, "getaddrinfo", refuse)

    async def scenario() -> None:
        result = await probe(TcpProbe(address))
        assert result.status == "critical"
        assert result.output.startswith(output)

    run(scenario())


def test_udp_check_passes_on_reply_or_silence_and_fails_on_refusal() -> None:
    class Echo(asyncio.DatagramProtocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            self.transport = transport

        def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
            assert isinstance(self.transport, asyncio.DatagramTransport)
            self.transport.sendto(b"here", addr)

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        for protocol in (Echo, asyncio.DatagramProtocol):
            transport, _ = await loop.create_datagram_endpoint(
                protocol, local_addr=("127.0.0.1", 0)
            )
            port = transport.get_extra_info("sockname")[1]
            result = await probe(UdpProbe(f"127.0.0.1:{port}"), timeout_s=0.2)
            assert (result.status, result.output) == (
                "passing",
                f"UDP connect 127.0.0.1:{port}: Success",
            )
            transport.close()
            await asyncio.sleep(0)
        refused = await probe(UdpProbe(f"127.0.0.1:{port}"))
        assert refused.status == "critical"
        assert refused.output.endswith("connection refused")

    run(scenario())


# -- scripts ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("script", "status", "output"),
    [
        ("echo out; echo err >&2", "passing", "out\nerr\n"),
        ("echo so so; exit 1", "warning", "so so\n"),
        ("echo bad; exit 2", "critical", "bad\n"),
        ("kill -9 $$", "critical", ""),
        ("printf '\\377ok'", "passing", "\ufffdok"),
        ("yes | head -c 9000", "passing", "Captured 100 of 9000 bytes\n...\n" + "y\n" * 50),
    ],
)
def test_script_check_status_follows_the_exit_code(script: str, status: str, output: str) -> None:
    async def scenario() -> None:
        result = await probe(ScriptProbe(("/bin/sh", "-c", script)), output_bytes_max=100)
        assert (result.status, result.output) == (status, output)

    run(scenario())


def test_missing_command_is_critical_with_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    # An unreadable directory in PATH would cause a different error.
    monkeypatch.setenv("PATH", "/usr/bin:/bin")

    async def scenario() -> None:
        # Consul's output.
        result = await probe(ScriptProbe(("/nonexistent", "x")))
        assert result.output == "fork/exec /nonexistent: no such file or directory"
        result = await probe(ScriptProbe(("echo hi",)))
        assert result.output == 'exec: "echo hi": executable file not found in $PATH'
        result = await probe(ScriptProbe(("a\0b",)))
        assert result.status == "critical"

    run(scenario())


def test_script_blocked_by_the_sandbox_gets_a_hint(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("SVCMESH_SANDBOX", "/usr/share/loosen.conf")

    async def scenario() -> None:
        script = "echo ping: Operation not permitted; exit $0"
        stopped = await probe(ScriptProbe(("/bin/sh", "-c", script, "2")))
        assert stopped.output.endswith("if that is why, see /usr/share/loosen.conf)")
        passing = await probe(ScriptProbe(("/bin/sh", "-c", script, "0")))
        assert passing.output == "ping: Operation not permitted\n"
        silent = await probe(ScriptProbe(("/bin/sh", "-c", "exit 2")))
        assert silent.output.startswith("(the agent's systemd sandbox hides")
        hidden = await probe(ScriptProbe(("/home/absent/check",)))
        assert hidden.output.endswith("see /usr/share/loosen.conf)")

    run(scenario())


def test_timed_out_script_is_killed_with_its_children(tmp_path: Path) -> None:
    async def scenario(pipe: Path) -> None:
        script = f"sleep 600 >'{pipe}' & wait"
        result = await probe(ScriptProbe(("/bin/sh", "-c", script)), timeout_s=0.3)
        assert (result.status, result.output) == ("critical", "Timed out (300ms) running check")

    with LivenessPipe(tmp_path / "pipe") as pipe:
        run(scenario(pipe.path))
        wait_until(lambda: not pipe.is_held, what="the child is gone")


# -- gRPC ---------------------------------------------------------------------------------------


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


@pytest.mark.parametrize(
    "url",
    [
        "http://monitor:hunter2@127.0.0.1:PORT/",
        "http://127.0.0.1:PORT/?access_token=hunter2",
        "http://monitor:hunter2/x@127.0.0.1:PORT/",
        "ftp://monitor:hunter2@127.0.0.1:PORT/",
        "monitor:hunter2@127.0.0.1:PORT/",
    ],
)
@pytest.mark.parametrize(
    "response",
    [
        "",
        "HTTP/1.1 200 OK\r\n\r\n",
        "HTTP/1.1 302 Found\r\n\r\n",
        "HTTP/1.1 302 Found\r\nLocation: /again\r\n\r\n",
        "HTTP/1.1 302 Found\r\nLocation: http://monitor:hunter2@[/\r\n\r\n",
    ],
)
def test_http_output_omits_credentials(url: str, response: str) -> None:
    async def scenario() -> None:
        async with serving(lambda _: response.encode()) as port:
            check = HttpProbe(url.replace("PORT", str(port)))
            for output in ((await probe(check)).output, check.timed_out(1.0)):
                assert "***" in output or "/again" in output
                assert "monitor" not in output
                assert "hunter2" not in output

    run(scenario())


# -- HTTP/2 ping --------------------------------------------------------------------------------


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
