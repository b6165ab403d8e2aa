"""How much memory a TLS connection takes: an agent may have thousands that only wait."""

from asyncio import sslproto
from typing import Final

READ_BYTES: Final = 16 * 1024
"""Of a connection that are read at once: a TLS record."""


def use_small_buffers() -> None:
    """Make all TLS connections of this process small from now on.

    asyncio keeps a buffer for each as long as it lasts, of 256 KiB, and lets no single connection
    choose another size. That many bytes at once save little: each record is decrypted by itself.
    """
    sslproto.SSLProtocol.max_size = READ_BYTES
