"""Workarounds for the way that asyncio closes its transports."""

import asyncio


def close_once(transport: asyncio.BaseTransport) -> None:
    """Close `transport`, unless either side has already begun to close it.

    After a second `close`, most methods of a TLS transport raise `AttributeError`.
    """
    if not transport.is_closing():
        transport.close()


def socket_transport(transport: asyncio.Transport) -> asyncio.Transport:
    """Return the transport that reads the socket: `transport`, or its underlying one with TLS.

    Call this while the connection is open.
    """
    tls = getattr(transport, "_ssl_protocol", None)
    underlying: asyncio.Transport = transport if tls is None else tls._transport
    return underlying


def break_transport_cycle(transport: asyncio.Transport) -> None:
    """Break the reference cycle that asyncio leaves in a socket transport after an abort.

    Connections are long-lived, so their objects may be frozen, and a frozen cycle is never
    collected (see `gc_tuning.py`).
    """
    transport._read_ready_cb = None  # type: ignore[attr-defined]  # private to asyncio
