"""A listening socket in a process that has no free file descriptor."""

import asyncio
import errno
import logging
import os
import socket
import ssl

from dnsserver.driver import accepting
from dnsserver.driver.accepting import Acceptor

FAILURES = 3


class Exhausted(socket.socket):
    failures = 0

    def accept(self):
        if self.failures < FAILURES:
            self.failures += 1
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return super().accept()


class Greeter(asyncio.Protocol):
    def connection_made(self, transport):
        transport.write(b"hello")
        transport.close()


def test_listener_pauses_warns_once_and_then_serves_the_waiting_connection(caplog, monkeypatch):
    monkeypatch.setattr(accepting, "PAUSE_S", 0.02)
    listening = Exhausted()
    listening.bind(("127.0.0.1", 0))
    host, port = listening.getsockname()

    async def main():
        loop = asyncio.get_running_loop()
        acceptor = Acceptor(Greeter, listening, backlog=1, logger=logging.getLogger("test"))
        began_at = loop.time()
        reader, writer = await asyncio.open_connection(host, port)
        assert await asyncio.wait_for(reader.read(), 60) == b"hello"
        assert loop.time() - began_at >= FAILURES * accepting.PAUSE_S
        writer.close()
        await acceptor.close()
        assert not acceptor._connecting

    asyncio.run(main())
    assert caplog.messages == [
        f"cannot accept connections on port {port}: {os.strerror(errno.EMFILE)}"
    ]


def test_listener_that_is_closed_during_a_pause_does_not_resume(caplog, monkeypatch):
    monkeypatch.setattr(accepting, "PAUSE_S", 0.02)
    listening = Exhausted()
    listening.bind(("127.0.0.1", 0))

    async def main():
        acceptor = Acceptor(Greeter, listening, backlog=1, logger=logging.getLogger("test"))
        with socket.create_connection(listening.getsockname()):
            async with asyncio.timeout(60):
                while not listening.failures:  # noqa: ASYNC110 -- the socket has no event
                    await asyncio.sleep(0)
            await acceptor.close()
        await asyncio.sleep(2 * accepting.PAUSE_S)

    asyncio.run(main())
    assert (listening.fileno(), [one.name for one in caplog.records]) == (-1, ["test"])


async def test_silent_tls_client_is_disconnected_after_the_handshake_timeout():
    listening, tls = socket.create_server(("127.0.0.1", 0)), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    acceptor = Acceptor(
        Greeter, listening, backlog=1, logger=logging.getLogger(), tls=tls, handshake_timeout_s=0.01
    )
    reader, writer = await asyncio.open_connection(*listening.getsockname())
    # The default timeout of asyncio is a minute.
    assert await asyncio.wait_for(reader.read(), 30) == b""
    writer.close()
    await acceptor.close()
