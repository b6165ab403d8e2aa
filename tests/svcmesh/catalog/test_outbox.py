"""The outbox sends messages in order, in time slices, with a bounded queue."""

import asyncio
import time

import pytest

from gossip.types import Address, MemberName
from svcmesh.catalog import catalog
from svcmesh.catalog.catalog import Outbox

SLOW_S = 2 * catalog.SLICE_S


class Receiver:
    """Collects payloads. If `is_slow`, each send takes longer than a time slice."""

    def __init__(self, *, is_slow: bool = False) -> None:
        self.payloads: list[bytes] = []
        self._is_slow = is_slow

    def send(self, to: MemberName | Address, payload: bytes) -> None:
        self.payloads.append(payload)
        if self._is_slow:
            time.sleep(SLOW_S)


def post_numbers(box: Outbox, count: int) -> list[bytes]:
    payloads = [b"%d" % number for number in range(count)]
    for payload in payloads:
        box.post(MemberName("n1"), payload)
    return payloads


async def turns_until_empty(box: Outbox) -> int:
    turns = 0
    while len(box):
        turns += 1
        await asyncio.sleep(0)
    return turns


async def test_send_some_sends_queued_messages_in_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # A busy machine must not cut the slice short.
    monkeypatch.setattr(catalog, "SLICE_S", 60.0)
    receiver = Receiver()
    box = Outbox(receiver.send)
    posted = post_numbers(box, 3)
    assert receiver.payloads == []
    box.send_some()
    assert receiver.payloads == posted


async def test_slow_sending_yields_to_the_event_loop() -> None:
    receiver = Receiver(is_slow=True)
    box = Outbox(receiver.send)
    posted = post_numbers(box, 5)
    box.send_some()
    assert receiver.payloads == posted[:1]
    assert await turns_until_empty(box) == 4
    assert receiver.payloads == posted


async def test_message_posted_between_slices_is_queued_behind_earlier_ones() -> None:
    receiver = Receiver(is_slow=True)
    box = Outbox(receiver.send)
    posted = post_numbers(box, 2)
    box.send_some()
    box.post(MemberName("n2"), b"later")
    box.send_some()
    assert receiver.payloads == posted[:1]
    await turns_until_empty(box)
    assert receiver.payloads == [*posted, b"later"]


async def test_full_outbox_sends_the_oldest_messages_immediately() -> None:
    receiver = Receiver()
    box = Outbox(receiver.send)
    posted = post_numbers(box, catalog.MESSAGES_MAX + 2)
    assert len(box) == catalog.MESSAGES_MAX
    assert receiver.payloads == posted[:2]


async def test_nothing_is_sent_after_close() -> None:
    receiver = Receiver(is_slow=True)
    box = Outbox(receiver.send)
    post_numbers(box, 3)
    box.send_some()
    box.close()
    await asyncio.sleep(0)
    assert len(receiver.payloads) == 1


async def test_outbox_sends_again_after_it_has_drained_in_slices() -> None:
    box = Outbox(Receiver(is_slow=True).send)
    post_numbers(box, 2)
    box.send_some()
    await turns_until_empty(box)
    post_numbers(box, 1)
    box.send_some()
    assert len(box) == 0
