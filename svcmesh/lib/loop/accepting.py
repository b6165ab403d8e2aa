"""Takes connections in turns with all else, and loses none at the end."""

import asyncio
import socket
import ssl
from collections.abc import Callable, Sequence
from typing import Final

ACCEPTS_MAX: Final = 32
"""Connections taken in one turn of the event loop: thousands may come at one moment."""

ACCEPTING_TURNS: Final = 3
"""Of the loop, until a connection that was just accepted is made."""


async def take_connections(
    accept: Callable[[], asyncio.BaseProtocol],
    listening: socket.socket,
    *,
    backlog: int,
    tls: ssl.SSLContext | None = None,
    handshake_timeout_s: float | None = None,
) -> asyncio.Server:
    """Have `accept` called for each client of a socket; up to `backlog` wait in the kernel."""
    server = await asyncio.get_running_loop().create_server(
        accept,
        sock=listening,
        # For asyncio that is also how many it takes in a turn.
        backlog=ACCEPTS_MAX,
        ssl=tls,
        ssl_handshake_timeout=None if tls is None else handshake_timeout_s,
    )
    listening.listen(backlog)
    return server


async def stop_accepting(listeners: Sequence[asyncio.Server]) -> None:
    """Close listeners. All connections that came in by them are made then.

    asyncio loses whom it has accepted but not attached when a server is closed.
    """
    loop = asyncio.get_running_loop()
    for listener in listeners:
        for sock in listener.sockets:
            loop.remove_reader(sock)
    for _ in range(ACCEPTING_TURNS):
        await asyncio.sleep(0)
    for listener in listeners:
        listener.close()
