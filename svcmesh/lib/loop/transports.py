"""What asyncio keeps of a connection that has ended.

Connections live for long, so a ring that one leaves may stay for good (`gc_tuning.py`).
"""

import asyncio


def receiving(transport: asyncio.Transport) -> asyncio.Transport:
    """The one that reads the socket: `transport`, or with TLS the one below.

    To be asked for while it is connected.
    """
    tls = getattr(transport, "_ssl_protocol", None)
    below: asyncio.Transport = transport if tls is None else tls._transport
    return below


def release(received: asyncio.Transport) -> None:
    """Break the ring that Python 3.11 leaves, when what was `receiving` is lost."""
    received._read_ready_cb = None  # type: ignore[attr-defined] # of its own transports
