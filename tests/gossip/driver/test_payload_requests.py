"""Direct messages by TCP, with replies on the same connection."""

import asyncio
from collections import Counter
from typing import Any, cast

import pytest

from gossip import Gossip, GossipConfig
from gossip.driver import payloads
from gossip.driver.drops import DropLog
from gossip.driver.payloads import IN_FLIGHT_MAX, STALLED_IN_FLIGHT_MAX, PayloadSender
from gossip.serf.events import Event, UserPayloadReceived
from gossip.types import Address, Incarnation, MemberName
from gossip.wire.messages import UserMessage, UserRequest

DOWN, UP = Address("127.0.0.1", 1), Address("127.0.0.1", 2)
LARGE = b"\x80" * 2000


async def test_conversation_by_stream_needs_connections_in_one_direction_only() -> None:
    received: asyncio.Queue[bytes] = asyncio.Queue()
    script = {b"\x80ask": [b"\x80one", b"\x80two"], b"\x80two": [b"\x80thanks"]}

    def on_event(event: Event) -> None:
        if isinstance(event, UserPayloadReceived) and event.reply is not None:
            received.put_nowait(event.payload)
            for payload in script.get(event.payload, ()):
                event.reply(payload)

    a, b = [
        await Gossip.create(
            GossipConfig(), name=MemberName(name), bind=Address("127.0.0.1", 0), tags={},
            incarnation=Incarnation(1), on_event=on_event,
        )
        for name in "ab"
    ]  # fmt: skip
    try:
        a.send_payload(b.address, b"\x80ask", by_stream=True)
        async with asyncio.timeout(30):
            found = [await received.get() for _ in range(4)]
        assert found == [b"\x80ask", b"\x80one", b"\x80two", b"\x80thanks"]
        assert (b.counters["streams_out"], a.counters["streams_out"]) == (0, 2)
    finally:
        await a.close()
        await b.close()


class Bench:
    """A sender whose one-way messages hang, and whose requests get `reply`."""

    def __init__(self, reply: bytes = b"") -> None:
        self.dialed: list[Address] = []
        self.received: list[UserPayloadReceived] = []
        self.counters: Counter[str] = Counter()
        self._reply = reply
        self._tasks: set[asyncio.Task[None]] = set()
        self.sender = PayloadSender(
            cast("Any", None),
            cast("Any", self),
            datagram_room_bytes=1000,
            timeout_s=10.0,
            receive=self.received.append,
            drops=DropLog(self.counters),
            tasks=self._tasks,
        )

    async def deliver(self, to: Address, _: object, *, deadline_at: float) -> None:
        self.dialed.append(to)
        await asyncio.Event().wait()

    async def exchange(self, to: Address, _: object, *, deadline_at: float) -> UserMessage:
        self.dialed.append(to)
        return UserMessage(self._reply)

    async def finish(self) -> None:
        await asyncio.sleep(0)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


async def test_host_that_is_down_does_not_use_up_the_connections(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(payloads, "STALLED_S", 0.0)
    bench = Bench()
    for _ in range(IN_FLIGHT_MAX):
        bench.sender.send(DOWN, LARGE)
    bench.sender.send(UP, LARGE)
    await bench.finish()
    assert bench.dialed == [DOWN] * STALLED_IN_FLIGHT_MAX + [UP]


async def test_requests_do_not_share_the_limit_of_one_way_messages() -> None:
    bench = Bench()
    for _ in range(IN_FLIGHT_MAX):
        bench.sender.send(DOWN, LARGE)
    bench.sender.request(UP, b"\x80")
    await bench.finish()
    assert UP in bench.dialed


@pytest.mark.parametrize(
    "reply",
    [b"\0", b"\0\0\0\0", b"\0\0\0\2\x80", b"\0\0\0\1\x05", b"\0\0\0\1\x80" * 2000],
    ids=["short length", "empty", "truncated", "reserved", "too many"],
)
async def test_malformed_reply_is_dropped(reply: bytes, caplog: pytest.LogCaptureFixture) -> None:
    bench = Bench(reply)
    bench.sender.request(UP, b"\x80")
    await bench.finish()
    assert (bench.received, bench.counters["dropped.payload-undelivered"]) == ([], 1)
    assert "WARNING" not in caplog.text


@pytest.mark.parametrize("payload", [b"", b"\x05"])
async def test_request_that_is_not_for_the_application_is_dropped(payload: bytes) -> None:
    bench = Bench()
    assert bench.sender.handle_request(UserRequest(payload), UP) is None
    assert bench.received == []
