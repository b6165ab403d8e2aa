"""The send queue, with a peer that reads everything at once."""

import asyncio
import weakref
from itertools import count

import pytest

from svcmesh.net.rpc.parts import PART_BYTES, SendQueue


class Peer:
    def __init__(self) -> None:
        self.parts: list[bytes] = []
        self.queue = SendQueue(
            write=self.write,
            unsent_bytes=int,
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
