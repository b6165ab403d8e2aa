"""Tests a member's UDP and TCP reachability, latency and maximum datagram size.

The results are for operators and do not affect the protocol. The tests use ordinary pings, so Serf
and Consul agents also respond to them.
"""

import asyncio
from typing import Final

from msgspec import Struct

from gossip.driver.packets import PacketSocket
from gossip.driver.streams import StreamFailedError, Streams
from gossip.types import Address, MemberName, SeqNo
from gossip.wire import PacketCodec, encode_message
from gossip.wire.messages import Ack, Ping

PINGS: Final = 3
PING_TIMEOUT_S: Final = 1.0
TCP_TIMEOUT_S: Final = 3.0
DATAGRAM_STEPS: Final = (576, 1200)
"""Sizes to test in addition to the configured maximum: one that fits any path, and one that fits
most tunnels.
"""
_FIRST_SEQ_NO: Final = 1 << 31
"""The state machine's sequence numbers start at 1 and never get this high in practice."""


class Diagnosis(Struct, frozen=True):
    """The result of testing a member's UDP and TCP reachability."""

    name: MemberName
    address: Address
    udp_rtt_s: float | None
    """Median round-trip time, or None if no ping was acked."""
    udp_lost: int
    """How many of the `PINGS` small pings were not acked."""
    datagram_bytes: int
    """Size of the largest test datagram that was acked, or 0 if none was."""
    tcp_rtt_s: float | None
    """Time to connect, send a ping and receive the ack, or None on failure."""
    tcp_error: str
    """Why the TCP ping failed, or empty on success."""


class ReachabilityTester:
    """Sends diagnostic pings to members. Pass every incoming ack to `consume_ack`."""

    def __init__(
        self,
        packets: PacketSocket,
        streams: Streams,
        codec: PacketCodec,
        *,
        own_name: MemberName,
        public: Address,
        datagram_bytes_max: int,
    ) -> None:
        self._packets, self._streams, self._codec = packets, streams, codec
        self._own_name, self._public = own_name, public
        self._datagram_bytes_max = datagram_bytes_max
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[SeqNo, asyncio.Future[float]] = {}
        self._last = 0

    def consume_ack(self, ack: Ack) -> bool:
        """Complete the diagnostic ping that `ack` answers, and return whether it is for one.

        The result is True even if that ping has timed out. Other acks belong to failure detection.
        """
        if ack.seq_no < _FIRST_SEQ_NO:
            return False
        waiting = self._waiting.pop(ack.seq_no, None)
        if waiting is not None and not waiting.done():
            waiting.set_result(self._loop.time())
        return True

    async def diagnose(self, name: MemberName, to: Address) -> Diagnosis:
        """Run all reachability tests on a member. Takes a few seconds if it is unresponsive."""
        sizes = sorted({*DATAGRAM_STEPS, self._datagram_bytes_max})
        (rtts, tcp), answered = await asyncio.gather(
            self._reach(name, to),
            asyncio.gather(*(self._fits(name, to, size) for size in sizes)),
        )
        fitting = [size for size, fits in zip(sizes, answered, strict=True) if fits]
        found = [rtt_s for rtt_s in rtts if rtt_s is not None]
        tcp_rtt_s, tcp_error = tcp
        return Diagnosis(
            name,
            to,
            udp_rtt_s=sorted(found)[len(found) // 2] if found else None,
            udp_lost=PINGS - len(found),
            datagram_bytes=max(fitting, default=0),
            tcp_rtt_s=tcp_rtt_s,
            tcp_error=tcp_error,
        )

    async def answers(self, name: MemberName, to: Address) -> bool:
        """Return whether `name` acks a ping at `to`, over TCP or else over UDP."""
        tcp_rtt_s, _ = await self._dial(name, to)
        return tcp_rtt_s is not None or await self._ping(name, to) is not None

    async def _reach(
        self, name: MemberName, to: Address
    ) -> tuple[list[float | None], tuple[float | None, str]]:
        # Ping sequentially so that the pings do not delay each other.
        rtts = [await self._ping(name, to) for _ in range(PINGS)]
        return rtts, await self._dial(name, to)

    async def _fits(self, name: MemberName, to: Address, datagram_bytes: int) -> bool:
        """Return whether a datagram of this size arrives. One that is lost shows no size limit."""
        for count in range(1, PINGS + 1):
            pings = (self._ping(name, to, datagram_bytes=datagram_bytes) for _ in range(count))
            if any(rtt_s is not None for rtt_s in await asyncio.gather(*pings)):
                return True
        return False

    async def _ping(
        self, name: MemberName, to: Address, *, datagram_bytes: int = 0
    ) -> float | None:
        """Return the round-trip time of a ping padded to `datagram_bytes`, or None on timeout."""
        ping = self._new_ping(name)
        body = encode_message(ping)
        # All implementations ignore bytes after the message body.
        body = body.ljust(self._codec.room_bytes(datagram_bytes), b"\0")
        answered: asyncio.Future[float] = self._loop.create_future()
        self._waiting[ping.seq_no] = answered
        begun_at = self._loop.time()
        self._packets.send(to, (body,), crc=False)
        try:
            async with asyncio.timeout(PING_TIMEOUT_S):
                return await answered - begun_at
        except TimeoutError:
            return None
        finally:
            self._waiting.pop(ping.seq_no, None)

    async def _dial(self, name: MemberName, to: Address) -> tuple[float | None, str]:
        begun_at = self._loop.time()
        try:
            reply = await self._streams.exchange(
                to, self._new_ping(name), deadline_at=begun_at + TCP_TIMEOUT_S
            )
        except StreamFailedError as error:
            return None, str(error)
        if not isinstance(reply, Ack):
            return None, "the reply is not an ack"
        return self._loop.time() - begun_at, ""

    def _new_ping(self, name: MemberName) -> Ping:
        self._last = (self._last + 1) % _FIRST_SEQ_NO
        seq_no = SeqNo(_FIRST_SEQ_NO + self._last)
        return Ping(seq_no, name, self._public.packed, self._public.port, self._own_name)
