"""The send queue, with a peer that reads everything at once."""

import asyncio
import weakref
from itertools import count

import pytest

from svcmesh.net.rpc.parts import BURST_BYTES_MAX, PART_BYTES, SendQueue
from svcmesh.net.rpc.sockets import SendState


class Peer:
    def __init__(self) -> None:
        self.parts: list[bytes] = []
        self.flushed_counts = []
        self.state = SendState()
        self.queue = SendQueue(
            write=self.write,
            flush=lambda: self.flushed_counts.append(len(self.parts)),
            send_state=lambda: self.state,
            on_idle=lambda: None,
            on_stalled=pytest.fail,
            stall_s=1,
        )

    def write(self, part: bytes) -> None:
        self.parts.append(part)


async def test_large_frame_does_not_block_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("svcmesh.lib.loop.time_slicing.perf_counter", count().__next__)
    peer, seen = Peer(), set[int]()
    # The frame is larger than its measured size, as if a list had grown.
    sending = asyncio.create_task(peer.queue.send([bytes(4 * PART_BYTES)], 1, in_parts=True))
    while not sending.done():
        seen.add(len(peer.parts))
        assert len(peer.parts) in (0, 4) or peer.queue.waiting_bytes > 0
        await asyncio.sleep(0)
    assert seen >= {1, 2, 3}
    assert (len(peer.parts), peer.queue.waiting_bytes) == (4, 0)


async def test_closed_queue_sends_nothing_and_releases_its_connection() -> None:
    peer = Peer()
    queue, parts, is_alive = peer.queue, peer.parts, weakref.ref(peer)
    queue.add([b"frame"], 5, in_parts=False, before_last=lambda: None)
    queue.close()
    del peer
    await asyncio.sleep(0)
    assert (parts, is_alive()) == ([], None)


@pytest.mark.parametrize(
    ("window_parts", "in_flight_parts", "expected"),
    [(0, 0, 1), (10.5, 0, 10), (10.5, 7, 3), (10.5, 20, 1), (1000, 0, 31)],
)
async def test_one_write_has_only_the_parts_that_tcp_can_send_at_once(
    window_parts, in_flight_parts, expected
):
    peer, size = Peer(), 2 * BURST_BYTES_MAX
    peer.state = SendState(
        window_bytes=window_parts * PART_BYTES, undelivered_bytes=in_flight_parts * PART_BYTES
    )
    await peer.queue.send([bytes(size)], size, in_parts=True)
    assert peer.flushed_counts[0] == expected
    assert peer.flushed_counts[-1] == size // PART_BYTES


async def test_frame_bypasses_only_an_empty_queue_and_only_if_tcp_can_send_it_at_once():
    peer = Peer()
    peer.state = SendState(window_bytes=500_000, undelivered_bytes=100_000)
    assert peer.queue.can_bypass(400_000)
    assert not peer.queue.can_bypass(400_001)
    peer.state = SendState(window_bytes=10 * BURST_BYTES_MAX)
    assert not peer.queue.can_bypass(BURST_BYTES_MAX + 1)
    peer.queue.add([b"frame"], 5, in_parts=False, before_last=lambda: None)
    assert not peer.queue.can_bypass(1)
    peer.queue.close()
