"""The commands' HTTP connection, with responses that a proxy or a dying agent may send."""

import socket
import threading
from contextlib import contextmanager

import pytest

from cli.client import Client
from cli.commands.monitor import monitor
from cli.errors import ApiError, CommandError
from cli.http_connection import HEADER_BYTES_MAX, Connection
from svcmesh.lib import system
from svcmesh.net.api_connection import resolve_api_connection

OK = b"HTTP/1.1 200 OK\r\n"
PATH = "/v1/status/leader"


@contextmanager
def responding(*responses):
    """Yield a client and the requests. The server sends one response on each connection."""
    requests = []
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)

        def serve():
            for response in responses:
                with server.accept()[0] as connected:
                    requests.append(connected.recv(65536))
                    try:
                        connected.sendall(response)
                    except ConnectionError:
                        return

        thread = threading.Thread(target=serve)
        thread.start()
        address = f"127.0.0.1:{server.getsockname()[1]}"
        try:
            yield Client(resolve_api_connection(address, environ={})), requests
        finally:
            thread.join()


@pytest.mark.parametrize(
    "response",
    [
        OK + b'content-length: 5\r\n\r\n"a:1"',
        OK + b'Transfer-Encoding: chunked\r\n\r\n2\r\n"a\r\n3\r\n:1"\r\n0\r\n\r\n',
        b'HTTP/1.0 200 OK\r\n\r\n"a:1"',
        b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b'Content-Length: 5\r\n\r\n"a:1"',
    ],
)
def test_body_is_read_in_every_framing(response):
    with responding(response) as (client, requests):
        assert client.get(PATH) == "a:1"
    assert requests[0].startswith(b"GET /v1/status/leader HTTP/1.1\r\nHost: 127.0.0.1:")


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (b"", "EOF"),
        (OK + b"Content-", "unexpected EOF"),
        (OK + b'Content-Length: 9\r\n\r\n"a:1"', "unexpected EOF"),
        (OK + b'Transfer-Encoding: chunked\r\n\r\n5\r\n"a:1"\r\n', "unexpected EOF"),
        (b"SSH-2.0-OpenSSH\r\n", "malformed HTTP response"),
        pytest.param(OK + b"X: " + b"x" * 2 * HEADER_BYTES_MAX, "malformed", id="endless header"),
    ],
)
def test_incomplete_or_malformed_response_is_an_error(response, reason):
    with responding(response) as (client, _), pytest.raises(ApiError, match=reason):
        client.get(PATH)


def test_shared_connection_is_opened_again_after_the_server_closes_it():
    closing = OK + b'Connection: close\r\nContent-Length: 5\r\n\r\n"a:1"'
    with responding(closing, closing) as (client, _), client.one_connection():
        assert [client.get(PATH), client.get(PATH)] == ["a:1", "a:1"]


def test_monitor_says_that_the_agent_has_ended_if_the_stream_breaks(capsys):
    response = OK + b"Transfer-Encoding: chunked\r\n\r\n4\r\none\n\r\n"
    with responding(response) as (client, _), pytest.raises(CommandError) as caught:
        monitor.main([f"-http-addr={client._access.base_url}"], standalone_mode=False)
    assert "Remote side ended the monitor!" in caught.value.text
    assert capsys.readouterr().out == "one\n"


@pytest.fixture
def opened_socket(monkeypatch):
    """Yield a function that opens a `Connection`, and returns its socket."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        host, port = server.getsockname()
        with socket.create_connection((host, port)) as connected:
            monkeypatch.setattr(socket, "create_connection", lambda *_: connected)

            def open_connection():
                Connection(resolve_api_connection(f"{host}:{port}", environ={}), 30).open()
                return connected

            yield open_connection


def test_idle_connection_is_probed_after_30_seconds_and_survives_a_long_outage(opened_socket):
    sock = opened_socket()
    idle_s, interval_s, probes = (
        sock.getsockopt(socket.IPPROTO_TCP, option)
        for option in (system.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
    )
    assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert (idle_s, interval_s, interval_s * probes) == (30, 10, 20 * 60)


def test_connection_opens_on_a_system_without_keepalive_timing(opened_socket, monkeypatch):
    monkeypatch.setattr(system, "TCP_KEEPIDLE", 0)
    for name in "TCP_KEEPINTVL", "TCP_KEEPCNT":
        monkeypatch.delattr(socket, name)
    assert opened_socket().getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
