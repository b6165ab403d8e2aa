"""HTTP checks against small servers on loopback, with Consul's recorded outputs."""

import asyncio
import gc
import ssl
from weakref import ref

import pytest

from svcmesh.lib.golang.urls import unbracketed
from svcmesh.net.http_response import InvalidResponseError
from svcmesh.services.probes.http import HttpProbe
from svcmesh.services.probes.http_reader import HEAD_BYTES_MAX, CheckResponse
from svcmesh.services.probes.http_request import build_request
from tests.svcmesh.services.probes.probing import http, probe, run, serving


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


@pytest.mark.parametrize("authority", ["[127.0.0.1]", "user:pw@[127.0.0.1]", "[localhost]"])
@pytest.mark.parametrize("path", ["/health", "/relative", "/absolute"])
def test_host_in_brackets_need_not_be_ipv6(authority: str, path: str) -> None:
    """Fabio registers its own check with a URL such as `http://[10.0.0.1]:9998/health`."""

    async def scenario() -> None:
        def answer(request: bytes) -> bytes:
            if request.startswith(b"GET /health"):
                return http("200 OK" if b"Cookie: kept" in request else "403 Forbidden")
            prefix = base if request.startswith(b"GET /absolute") else ""
            return http("302 Found", b"", f"Location: {prefix}/health")

        async with serving(answer) as port:
            base = f"http://{authority}:{port}"
            check = HttpProbe(base + path, header=(("Cookie", ("kept",)),))
            assert build_request("GET", check.url, (), 0).address.endswith(f":{port}")
            result = await probe(check)
            assert result.status == "passing", result.output

    run(scenario())


@pytest.mark.parametrize(
    "url", ["http://[::1]:80/", "http://h/a//[b]/", "http://h?u=http://[b]/", "http://[10.0.0.1]5/"]
)
def test_other_brackets_in_a_url_are_kept(url: str) -> None:
    assert unbracketed(url) == url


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
        # Both expected outputs were recorded from Consul.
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


@pytest.mark.parametrize(
    ("code", "listed", "status"),
    [
        (401, 401, "passing"),
        (200, 401, "critical"),
        (429, 401, "warning"),
        (429, 429, "passing"),
        (302, 302, "passing"),
        (302, 404, "passing"),
    ],
)
def test_only_the_listed_status_codes_pass(code: int, listed: int, status: str) -> None:
    def answer(request: bytes) -> bytes:
        return http("404 No") if b"/new" in request else http(f"{code} X", b"", "Location: /new")

    async def scenario() -> None:
        async with serving(answer) as port:
            result = await probe(HttpProbe(f"http://127.0.0.1:{port}/", passing_codes=(listed,)))
            assert result.status == status
            assert (f" (expected {listed}) Output: " in result.output) == (status != "passing")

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


def test_response_is_parsed_byte_by_byte_and_headers_are_bounded() -> None:
    response = CheckResponse(is_head=False)
    for byte in b"\r\nHTTP/1.1 100 Continue\r\n\r\n" + http("200 OK", b"well"):
        response.feed(bytes([byte]))
    assert (response.status, response.body, response.is_complete) == (200, b"well", True)
    with pytest.raises(InvalidResponseError, match="exceeded"):
        CheckResponse(is_head=False).feed(b"HTTP/1.1 200 OK\r\n" + bytes(HEAD_BYTES_MAX))
