"""A UDP listener that reads queries in bounded batches.

Batching keeps a query flood from starving the event loop. A batch's responses are sent together,
because waking a client for each one costs more than building it. Receive and send errors are
counted. `recvmmsg` was tested: it was less than 10% faster and needed a page of ctypes code.
"""

import asyncio
import socket
import struct
import time
from ipaddress import ip_address
from typing import Final

from dnsserver.config import ServerLimits
from dnsserver.counters import DnsCounters
from dnsserver.driver.binding import Address
from dnsserver.driver.deferred import DeferredResolver
from dnsserver.driver.system import HAS_PKTINFO, is_drained
from dnsserver.responder import query_log
from dnsserver.responder.pending import Pending
from dnsserver.responder.ratelimit import RateLimiter, Verdict
from dnsserver.responder.responder import Responder
from dnsserver.wire.addresses import client_host
from dnsserver.wire.query import QUERY_BYTES_MAX

# Linux value. The socket module lacks it on some other systems.
_IP_PKTINFO: Final = 8
_PKTINFO_V4 = struct.Struct("=i4s4s")
_V4_MAPPED: Final = bytes(10) + b"\xff\xff"
_ANCILLARY_BYTES: Final = 64

Ancillary = list[tuple[int, int, bytes]]
_NONE: Ancillary = []


class UdpListener:
    """Responds to DNS queries on one UDP socket whenever the event loop reports it readable."""

    def __init__(
        self,
        sock: socket.socket,
        responder: Responder,
        deferred: DeferredResolver,
        counters: DnsCounters,
        limits: ServerLimits,
        limiter: RateLimiter | None,
    ) -> None:
        self._sock, self._deferred, self._counters = sock, deferred, counters
        self.configure(responder, limits, limiter)
        host, port = sock.getsockname()[:2]
        self.address: Address = (host, port)
        self._is_wildcard = ip_address(host).is_unspecified
        self._uses_pktinfo = self._is_wildcard and HAS_PKTINFO
        if self._uses_pktinfo:
            _enable_pktinfo(sock)
        asyncio.get_running_loop().add_reader(sock, self._read_batch)

    def configure(
        self, responder: Responder, limits: ServerLimits, limiter: RateLimiter | None
    ) -> None:
        """Use this responder and these limits, starting with the next batch of queries."""
        self._responder, self._limits, self._limiter = responder, limits, limiter

    def stop_reading(self) -> None:
        """Leave further queries in the socket. Deferred responses are still sent."""
        if self._sock.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._sock)

    def close(self) -> None:
        self.stop_reading()
        self._sock.close()

    def _read_batch(self) -> None:
        for response, client, ancillary in self._answer_batch():
            self._send(response, client, ancillary)

    def _answer_batch(self) -> list[tuple[bytes, Address, Ancillary]]:
        """Read a batch of queries. Return (response, client, ancillary data) for each to send."""
        answered: list[tuple[bytes, Address, Ancillary]] = []
        now_utc, deadline_at = time.time(), time.monotonic() + self._limits.batch_s
        receive, ancillary = self._sock.recvfrom, _NONE
        respond = (
            self._responder.respond_udp if self._limiter is None else self._respond_rate_limited
        )
        is_logged = query_log.is_enabled()
        for number in range(self._limits.batch_queries):
            try:
                # The extra byte reveals that a query is oversized.
                if self._uses_pktinfo:
                    packet, ancillary, _, client = self._sock.recvmsg(
                        QUERY_BYTES_MAX + 1, _ANCILLARY_BYTES
                    )
                else:
                    packet, client = receive(QUERY_BYTES_MAX + 1)
                host = client_host(client[0]) if self._is_wildcard else client[0]
            except BlockingIOError, InterruptedError:
                break
            except OSError:
                self._counters.dropped["udp_receive"] += 1
                break
            try:
                response = respond(packet, now_utc, host)
            except Exception as error:
                response = self._deferred.fail(packet, error)
            if is_logged and (response is None or isinstance(response, bytes)):
                query_log.log_query(packet, response, host, "udp")
            if isinstance(response, bytes):
                answered.append((response, client, ancillary))
            elif response is not None:
                self._finish_later(packet, response, client, ancillary)
            # Usually only one query is waiting, and asking is cheaper than a BlockingIOError.
            # Under load, this asks only once per batch.
            if not number and is_drained(self._sock):
                break
            if not number & 7 and time.monotonic() >= deadline_at:
                break
        return answered

    def _respond_rate_limited(
        self, packet: bytes, now_utc: float, host: str
    ) -> bytes | Pending | None:
        """Return the normal response, a TC response or None, as the rate limiter decides."""
        assert self._limiter is not None
        match self._limiter.decide(host, now=time.monotonic()):
            case Verdict.SEND:
                return self._responder.respond_udp(packet, now_utc, host)
            case Verdict.SLIP:
                return self._responder.slip(packet)
            case Verdict.DROP:
                self._counters.dropped["rate_limit"] += 1
                return None

    def _finish_later(
        self, packet: bytes, pending: Pending, client: Address, ancillary: Ancillary
    ) -> None:
        async def finish() -> None:
            response = await self._deferred.finish(pending)
            if query_log.is_enabled():
                query_log.log_query(packet, response, client_host(client[0]), "udp")
            if self._sock.fileno() >= 0:
                self._send(response, client, ancillary)

        self._deferred.start(finish())

    def _send(self, response: bytes, client: Address, ancillary: Ancillary) -> None:
        try:
            if self._uses_pktinfo:
                source = [_as_source(*message) for message in ancillary]
                self._sock.sendmsg([response], source, 0, client)
            else:
                self._sock.sendto(response, client)
        except OSError:
            # The send buffer is full or the client is unreachable. The client will retry.
            self._counters.dropped["udp_send"] += 1


def _enable_pktinfo(sock: socket.socket) -> None:
    """Receive each datagram's destination address, so that the response can be sent from it."""
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)


def _as_source(level: int, type_: int, data: bytes) -> tuple[int, int, bytes]:
    """Convert a query's PKTINFO message into one that sets the response's source address."""
    if level == socket.IPPROTO_IP and type_ == _IP_PKTINFO and len(data) == _PKTINFO_V4.size:
        _, local, _ = _PKTINFO_V4.unpack(data)
        # Clear the interface index so that routing selects it, as for a bound socket.
        data = _PKTINFO_V4.pack(0, local, b"\0\0\0\0")
    elif level == socket.IPPROTO_IPV6 and data.startswith(_V4_MAPPED):
        data = data[:16] + bytes(4)
    return level, type_, data
