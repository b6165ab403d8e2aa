"""Runs a TLS handshake between two contexts."""

import socket
import ssl
import threading
from contextlib import suppress


def accepts(client: ssl.SSLContext, server: ssl.SSLContext, host: str) -> bool:
    ours, theirs = socket.socketpair()

    def serve() -> None:
        with suppress(OSError), theirs, server.wrap_socket(theirs, server_side=True) as connection:
            connection.recv(1)

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        client.wrap_socket(ours, server_hostname=host).close()
    except ssl.SSLCertVerificationError:
        return False
    finally:
        thread.join()
    return True


def connect(
    client: ssl.SSLContext, server: ssl.SSLContext, host: str | None = None
) -> ssl.SSLObject:
    """Perform a handshake in memory, as asyncio does, and return the client's side."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    ours = client.wrap_bio(to_client, to_server, server_hostname=host)
    for side in 3 * (ours, server.wrap_bio(to_server, to_client, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return ours
