"""Measures a large response before it is queued, and packs it only once if memory allows.

The send queue needs a response's size, which is known only after packing it. Thousands of
responses can wait for slow readers, so most are not kept packed, but packed again as they are sent.
"""

from collections.abc import AsyncIterator, Generator, Iterable
from contextlib import asynccontextmanager
from threading import Semaphore
from typing import Final, NamedTuple

from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.rpc.frames import Body, pack_in_pieces

KEPT_BYTES_MAX: Final = 1024 * 1024
"""The size of the largest response that is kept packed."""
KEPT_MAX: Final = 16
"""The number of responses that are kept packed at a time, on all connections together."""

_kept_slots: Final = Semaphore(KEPT_MAX)


class MeasuredFrame(NamedTuple):
    size_bytes: int
    pieces: Iterable[bytes]


@asynccontextmanager
async def measured(frame: Body) -> AsyncIterator[MeasuredFrame]:
    """Measure a frame in time slices. Send its pieces before leaving the context."""
    has_slot = _kept_slots.acquire(blocking=False)
    try:
        yield await run_sliced(_measure(frame, KEPT_BYTES_MAX if has_slot else 0))
    finally:
        if has_slot:
            _kept_slots.release()


def _measure(frame: Body, kept_bytes_max: int) -> Generator[None, None, MeasuredFrame]:
    size_bytes, kept = 0, list[bytes]()
    for piece in pack_in_pieces(frame):
        size_bytes += len(piece)
        if size_bytes <= kept_bytes_max:
            kept.append(piece)
        yield
    is_complete = size_bytes <= kept_bytes_max
    return MeasuredFrame(size_bytes, kept if is_complete else pack_in_pieces(frame))
