"""Connects to the first of a host's addresses that accepts (Happy Eyeballs, RFC 8305).

asyncio implements this only together with its own name lookup, which checks cannot use.
"""

import asyncio
import socket
from collections.abc import Sequence
from itertools import chain, zip_longest
from typing import Final

from svcmesh.lib.golang.formats import join_host_port, os_reason
from svcmesh.lib.loop.tasks import detach
from svcmesh.services.probes.errors import ProbeError

ATTEMPT_DELAY_S: Final = 0.3
"""How long an attempt runs alone before the next address is tried as well. Go uses the same."""
ATTEMPTS_MAX: Final = 8
"""Limit on concurrent attempts. The oldest is abandoned to make room for another."""


async def connect_first(ips: Sequence[str], port: int) -> tuple[str, socket.socket]:
    """Return the address that accepted a TCP connection first, and the connected socket.

    Raises:
        ProbeError: Every attempt failed. The message describes the first address.
    """
    if len(ips) == 1:
        return await _connect(ips[0], port)
    families = ([ip for ip in ips if (":" in ip) is is_v6] for is_v6 in (False, True))
    untried = [ip for ip in chain.from_iterable(zip_longest(*families)) if ip]
    attempts: list[asyncio.Task[tuple[str, socket.socket]]] = []
    winner = None
    try:
        while winner is None:
            if untried:
                attempts.append(asyncio.create_task(_connect(untried.pop(0), port)))
                detach(attempts[-1])
            running = [attempt for attempt in attempts if not attempt.done()]
            if not running:
                raise next(_error(attempt) for attempt in attempts if not attempt.cancelled())
            if len(running) > ATTEMPTS_MAX:
                running.pop(0).cancel()
            delay_s = ATTEMPT_DELAY_S if untried else None
            await asyncio.wait(running, timeout=delay_s, return_when=asyncio.FIRST_COMPLETED)
            winner = next(filter(_has_connected, attempts), None)
        return winner.result()
    finally:
        for attempt in attempts:
            attempt.cancel()
            if attempt is not winner and _has_connected(attempt):
                attempt.result()[1].close()


def socket_address(ip: str, port: int) -> tuple[str, int] | tuple[str, int, int, int]:
    """Return the argument for `socket.connect`. Raise `OSError` if an IPv6 zone is unknown."""
    address, _, zone = ip.partition("%")
    if not zone:
        return ip, port
    return address, port, 0, int(zone) if zone.isdecimal() else socket.if_nametoindex(zone)


def dial_error(ip: str, port: int, error: OSError) -> ProbeError:
    """Describe a failed connection in the words of Go's `net` package."""
    return ProbeError(f"dial tcp {join_host_port(ip, port)}: connect: {os_reason(error)}")


async def _connect(ip: str, port: int) -> tuple[str, socket.socket]:
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    try:
        sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        try:
            sock.setblocking(False)
            await asyncio.get_running_loop().sock_connect(sock, socket_address(ip, port))
        except BaseException:
            sock.close()
            raise
    except OSError as error:
        raise dial_error(ip, port, error) from error
    return ip, sock


def _has_connected(attempt: asyncio.Task[tuple[str, socket.socket]]) -> bool:
    return attempt.done() and not attempt.cancelled() and attempt.exception() is None


def _error(attempt: asyncio.Task[tuple[str, socket.socket]]) -> BaseException:
    error = attempt.exception()
    assert error is not None
    return error
