"""A TLS connection can be closed again while it waits for the peer's `close_notify`."""

import asyncio
import ssl
from contextlib import closing
from functools import partial

import pytest

from svcmesh.integrations.xds.calls import Connection as XdsConnection
from svcmesh.net.http.server import HttpServer
from svcmesh.net.http.settings import UnixSocketSettings
from svcmesh.net.rpc.connection import Connection as RpcConnection
from tests.support.builders import new_connection_limiter
from tests.support.patience import until
from tests.svcmesh.net.http.peer import echo
from tests.svcmesh.net.tls.authorities import Issuer


def http_connection():
    sockets = UnixSocketSettings(user="", group="", mode=None)
    limiter = new_connection_limiter()
    server = HttpServer(echo, lambda _: None, limiter=limiter, headers={}, unix_sockets=sockets)
    return server._connect()


def xds_connection():
    return XdsConnection({}, new_connection_limiter(), set(), lambda _: None, lambda: "")


@pytest.mark.parametrize(
    ("new_connection", "close"),
    [
        pytest.param(partial(RpcConnection, is_dialer=False), "close", id="rpc"),
        pytest.param(http_connection, "close_gracefully", id="http"),
        pytest.param(xds_connection, "close", id="xds"),
    ],
)
async def test_transport_stays_usable_after_a_second_close(tmp_path, new_connection, close):
    issuer, connection = Issuer(tmp_path, "ca"), new_connection()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(issuer.file)
    server = await asyncio.get_running_loop().create_server(
        lambda: connection, "127.0.0.1", 0, ssl=issuer.server("127.0.0.1")
    )
    with closing(server):
        reader, writer = await asyncio.open_connection(
            *server.sockets[0].getsockname(), ssl=context
        )
        with closing(writer):
            await until(lambda: getattr(connection, "_transport", None))
            getattr(connection, close)()
            getattr(connection, close)()
            assert connection._transport.get_write_buffer_size() == 0
            await reader.read()
        await writer.wait_closed()
    await server.wait_closed()
