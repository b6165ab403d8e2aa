"""Reduces the memory per TLS connection, because an agent may have thousands of idle ones."""

from asyncio import sslproto
from typing import Final

READ_BYTES: Final = 16 * 1024
"""The read buffer size of a connection: one TLS record."""


def use_small_buffers() -> None:
    """Shrink the read buffer of all future asyncio TLS connections in this process.

    asyncio allocates 256 KiB for the lifetime of each connection, and has no per-connection
    setting. A large buffer gains little, because each record is decrypted separately.
    """
    sslproto.SSLProtocol.max_size = READ_BYTES
