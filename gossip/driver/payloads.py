"""Sends direct user messages, by UDP or TCP (gossip protocol, 6.3)."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count
from typing import Final

from gossip.driver.drops import DropLog
from gossip.driver.packets import PacketSocket
from gossip.driver.streams import StreamFailedError, Streams, spawn
from gossip.errors import DecodeError
from gossip.serf.events import UserPayloadReceived
from gossip.serf.message_handler import DIRECT_PAYLOAD_MIN
from gossip.types import Address
from gossip.wire import encode_message
from gossip.wire.limits import MIB, USER_MESSAGE_BYTES_MAX
from gossip.wire.messages import UserMessage, UserRequest

DATAGRAM_BYTES_MAX: Final = 1232
"""The largest datagram with a payload. It is not fragmented on a path with an MTU of 1280."""
IN_FLIGHT_MAX: Final = 64
"""The limit on outgoing connections. One-way messages and requests are counted separately."""
BYTES_IN_FLIGHT_MAX: Final = 32 * MIB
STALLED_S: Final = 1.0
STALLED_IN_FLIGHT_MAX: Final = 4
"""The limit for one address while one of its connections is older than `STALLED_S`.

Without it, a host that is down would use up the connections for all others.
"""
LENGTH_BYTES: Final = 4
REPLIES_MAX: Final = 1024


class _InFlight:
    """Limits the number and total size of the payloads that are being sent by TCP."""

    def __init__(self) -> None:
        self._tickets = count()
        self._started_at: dict[Address, dict[int, float]] = {}
        """The start times of each address's connections, by ticket and oldest first."""
        self._count = self._bytes = 0

    def admit(self, to: Address, size_bytes: int, *, now: float) -> int | None:
        """Return a ticket to pass to `release`, or None if a limit has been reached."""
        started_at = self._started_at.get(to, {})
        is_stalled = now - next(iter(started_at.values()), now) >= STALLED_S
        if (
            self._count >= IN_FLIGHT_MAX
            or self._bytes + size_bytes > BYTES_IN_FLIGHT_MAX
            or (is_stalled and len(started_at) >= STALLED_IN_FLIGHT_MAX)
        ):
            return None
        ticket = next(self._tickets)
        self._started_at.setdefault(to, started_at)[ticket] = now
        self._count += 1
        self._bytes += size_bytes
        return ticket

    def release(self, to: Address, size_bytes: int, ticket: int) -> None:
        del self._started_at[to][ticket]
        if not self._started_at[to]:
            del self._started_at[to]
        self._count -= 1
        self._bytes -= size_bytes


class PayloadSender:
    """Sends direct messages to members. TCP sends are dropped if too many are in flight."""

    def __init__(
        self,
        packets: PacketSocket,
        streams: Streams,
        *,
        datagram_room_bytes: int,
        timeout_s: float,
        receive: Callable[[UserPayloadReceived], None],
        drops: DropLog,
        tasks: set[asyncio.Task[None]],
    ) -> None:
        """`datagram_room_bytes` is the space in a datagram for a payload and its type byte."""
        self._packets, self._streams, self._timeout_s = packets, streams, timeout_s
        self._datagram_room_bytes = datagram_room_bytes
        self._receive, self._drops, self._tasks = receive, drops, tasks
        self._loop = asyncio.get_running_loop()
        self._messages, self._requests = _InFlight(), _InFlight()

    def send(self, to: Address, payload: bytes) -> None:
        """Send one payload by UDP if it fits and otherwise by TCP, without waiting for delivery.

        Raises:
            ValueError: The payload is empty, starts with a byte below 0x80, or exceeds 20 MiB.
        """
        _check(payload)
        message = UserMessage(payload)
        if len(payload) < self._datagram_room_bytes:  # leave space for the type byte
            self._packets.send(to, (encode_message(message),), crc=False)
        else:
            self._start(self._messages, to, payload, partial(self._streams.deliver, to, message))

    def request(self, to: Address, payload: bytes) -> None:
        """Send one payload by TCP, and receive any replies on the same connection.

        Raises:
            ValueError: As for `send`.
        """
        _check(payload)
        self._start(self._requests, to, payload, partial(self._exchange, to, payload))

    def handle_request(self, request: UserRequest, source: Address) -> UserMessage | None:
        """Pass a request to the application, and return its replies as one message, if any."""
        if not _is_for_application(request.payload):
            self._drops.record("payload-reserved", now=self._loop.time(), source=source)
            return None
        replies: list[bytes] = []
        self._receive(UserPayloadReceived(request.payload, source, replies.append))
        return UserMessage(_join(replies)) if replies else None

    def _start(
        self, limit: _InFlight, to: Address, payload: bytes, send: Callable[..., Awaitable[None]]
    ) -> None:
        now = self._loop.time()
        ticket = limit.admit(to, len(payload), now=now)
        if ticket is None:
            self._drops.record("payloads-in-flight", now=now, source=to)
            return

        async def run() -> None:
            try:
                await send(deadline_at=self._loop.time() + self._timeout_s)
            except (StreamFailedError, DecodeError) as error:
                now = self._loop.time()
                self._drops.record("payload-undelivered", now=now, source=to, detail=str(error))
            finally:
                limit.release(to, len(payload), ticket)

        spawn(run(), self._tasks)

    async def _exchange(self, to: Address, payload: bytes, *, deadline_at: float) -> None:
        try:
            reply = await self._streams.exchange(to, UserRequest(payload), deadline_at=deadline_at)
        except StreamFailedError as error:
            if error.reason == "closed":
                return  # the receiver has no reply, or sends it separately
            raise
        if not isinstance(reply, UserMessage):
            raise StreamFailedError("unexpected reply", "the reply is not a user message")
        for part in _split_untrusted(reply.payload):
            self._receive(UserPayloadReceived(part, to, partial(self.request, to)))


def _is_for_application(payload: bytes) -> bool:
    return bool(payload) and payload[0] >= DIRECT_PAYLOAD_MIN


def _check(payload: bytes) -> None:
    if not _is_for_application(payload):
        raise ValueError(f"payload: the first byte must be {DIRECT_PAYLOAD_MIN:#x} or above")
    if len(payload) > USER_MESSAGE_BYTES_MAX:
        raise ValueError(
            f"payload: must be at most {USER_MESSAGE_BYTES_MAX} bytes, got {len(payload)}"
        )


def _join(payloads: Sequence[bytes]) -> bytes:
    return b"".join(len(payload).to_bytes(LENGTH_BYTES, "big") + payload for payload in payloads)


def _split_untrusted(joined: bytes) -> list[bytes]:
    """Return the payloads of a reply, each of which is preceded by its length.

    Raises:
        DecodeError: A payload is truncated or reserved for Serf, or there are too many.
    """
    payloads: list[bytes] = []
    end = 0
    while end < len(joined):
        start = end + LENGTH_BYTES
        end = start + int.from_bytes(joined[end:start], "big")
        payload = joined[start:end]
        if end > len(joined) or not _is_for_application(payload) or len(payloads) == REPLIES_MAX:
            raise DecodeError("payload-malformed-reply")
        payloads.append(payload)
    return payloads
