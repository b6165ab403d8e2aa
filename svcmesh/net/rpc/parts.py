"""Queues large frames until the connection has room, and sends them in parts.

A whole frame would delay every other frame until it has arrived. The sender keeps the socket's
queue short instead, and always continues the frame that has the least left to send. What TCP can
send at once does not wait in that queue, so a fast link gets many parts in one system call.
"""

import asyncio
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import count
from typing import Final, NamedTuple

from svcmesh.lib.loop.callbacks import resolve_future
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.time_slicing import TimeSlicer
from svcmesh.net.rpc.frames import FrameError, FrameType
from svcmesh.net.rpc.packing import pack
from svcmesh.net.rpc.sockets import SendState

PART_BYTES: Final = 32 * 1024
"""The size of every part but the last. Frames up to this size are sent whole."""
UNSENT_BYTES_MAX: Final = 64 * 1024
"""Parts wait while this much is unsent and TCP's window is full. It takes 0.13 s at 4 Mbit/s."""
BURST_BYTES_MAX: Final = 1024 * 1024
"""The most that is written at once, however large TCP's window is."""
POLL_S_MIN: Final = 0.002
POLL_S_MAX: Final = 0.032
"""The socket's queue is polled, because asyncio does not report when it drains."""


class _Waiting(NamedTuple):
    """A frame that is not completely sent. It sorts by the bytes left, then by age."""

    left_bytes: int
    frame_id: int
    parts: Iterator[tuple[bytes, bool]]
    """The packed parts, each with whether it is the last. They are packed on demand."""
    before_last: Callable[[], None]


class SendQueue:
    """The frames that wait to be sent on one connection."""

    def __init__(
        self,
        *,
        write: Callable[[bytes], None],
        flush: Callable[[], None],
        send_state: Callable[[], SendState],
        on_idle: Callable[[], None],
        on_stalled: Callable[[], None],
        stall_s: float,
    ) -> None:
        """Create an empty queue.

        Args:
            write: Buffers one packed frame.
            flush: Writes the buffered frames to the socket.
            send_state: Returns the socket's state.
            on_idle: Called when the last part has been written.
            on_stalled: Called when frames are waiting and the peer has read nothing for `stall_s`.
            stall_s: See `on_stalled`.
        """
        self._write, self._flush, self._send_state = write, flush, send_state
        self._on_idle, self._on_stalled, self._stall_s = on_idle, on_stalled, stall_s
        self._waiting: list[_Waiting] = []
        """Sorted, so that the first frame is the next to continue."""
        self._frame_ids = count()
        self.waiting_bytes = 0
        """The packed size of all that is left to send. Read-only outside this class."""
        self._sending: asyncio.Task[None] | None = None

    def add(
        self,
        pieces: Iterable[bytes],
        size_bytes: int,
        *,
        in_parts: bool,
        before_last: Callable[[], None],
    ) -> _Waiting:
        """Queue the frame that `pieces` form. `before_last` runs just before its end is written."""
        frame_id = next(self._frame_ids)
        parts = _split(frame_id, pieces) if in_parts else _join(pieces)
        frame = _Waiting(size_bytes, frame_id, parts, before_last)
        self._insert(frame)
        if self._sending is None:
            self._sending = BackgroundTasks().spawn(self._send_waiting())
        return frame

    async def send(self, pieces: Iterable[bytes], size_bytes: int, *, in_parts: bool) -> None:
        """Queue a frame and wait until it is written. Canceling discards it unless it has begun."""
        written: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        done = partial(resolve_future, written, None)
        frame = self.add(pieces, size_bytes, in_parts=in_parts, before_last=done)
        try:
            await written
        finally:
            position = bisect_left(self._waiting, frame)
            if self._waiting[position : position + 1] == [frame]:
                self._pop(position)

    def can_bypass(self, size_bytes: int) -> bool:
        """Return whether no frame waits, and TCP can send `size_bytes` at once."""
        if self._waiting or size_bytes > BURST_BYTES_MAX:
            return False
        return size_bytes <= self._send_state().sendable_bytes

    def close(self) -> None:
        """Discard the waiting frames. The queue is unusable afterwards."""
        if self._sending is not None:
            self._sending.cancel()
        self._waiting, self.waiting_bytes, self._sending = [], 0, None
        # Break the reference cycle with the connection (`lib/loop/gc_tuning.py`).
        del self._write, self._flush, self._send_state, self._on_idle, self._on_stalled

    def _insert(self, frame: _Waiting) -> None:
        insort(self._waiting, frame)
        self.waiting_bytes += frame.left_bytes

    def _pop(self, position: int) -> _Waiting:
        self.waiting_bytes -= self._waiting[position].left_bytes
        return self._waiting.pop(position)

    async def _send_waiting(self) -> None:
        clock, slicer = asyncio.get_running_loop().time, TimeSlicer()
        read_at, unsent_before, poll_s = clock(), 0, POLL_S_MIN
        while self._waiting:
            state = self._send_state()
            unsent = state.unsent_bytes
            if unsent < max(unsent_before, UNSENT_BYTES_MAX):
                read_at = clock()
            unsent_before = unsent
            if unsent < UNSENT_BYTES_MAX or state.sendable_bytes >= PART_BYTES:
                self._write_burst(min(state.sendable_bytes, BURST_BYTES_MAX))
                poll_s = POLL_S_MIN
                if slicer.should_pause:
                    await slicer.pause()
            elif clock() - read_at < self._stall_s:
                await asyncio.sleep(poll_s)
                slicer, poll_s = TimeSlicer(), min(2 * poll_s, POLL_S_MAX)
            else:
                self._on_stalled()
                return
        self._sending = None
        self._on_idle()

    def _write_burst(self, room_bytes: int) -> None:
        """Write one part, and as many more as fit into `room_bytes` with it."""
        room_bytes -= self._write_next()
        while self._waiting and room_bytes >= PART_BYTES:
            room_bytes -= self._write_next()
        self._flush()

    def _write_next(self) -> int:
        """Buffer the next part, and return its size."""
        frame = self._pop(0)
        part, is_last = next(frame.parts)
        if is_last:
            frame.before_last()
        else:
            # A list may have grown since it was measured.
            self._insert(frame._replace(left_bytes=max(1, frame.left_bytes - PART_BYTES)))
        self._write(part)
        return len(part)


def _join(pieces: Iterable[bytes]) -> Iterator[tuple[bytes, bool]]:
    yield b"".join(pieces), True


def _split(frame_id: int, pieces: Iterable[bytes]) -> Iterator[tuple[bytes, bool]]:
    part = bytearray()
    for piece in (memoryview(one) for one in pieces):
        while len(piece) > (room := PART_BYTES - len(part)):
            yield pack([FrameType.PART, frame_id, part + piece[:room], False]), False
            part, piece = bytearray(), piece[room:]
        part += piece
    yield pack([FrameType.PART, frame_id, part, True]), True


class PartAssembler:
    """Joins parts into frames of at most `frame_bytes_max`, holding at most `held_bytes_max`."""

    def __init__(self, *, frame_bytes_max: int, held_bytes_max: int) -> None:
        self._frame_bytes_max, self._held_bytes_max = frame_bytes_max, held_bytes_max
        self._frames: dict[int, bytearray] = {}
        self.held_bytes = 0
        """The total size of the incomplete frames. Read-only outside this class."""

    def add_untrusted(self, frame_id: int, part: bytes, *, is_last: bool) -> bytearray | None:
        """Add a part, and return the frame if it is complete.

        Raises:
            FrameError: A limit is exceeded, or a part other than the last is too short.
        """
        if not is_last and len(part) < PART_BYTES:
            raise FrameError("frame-unreadable")
        frame = self._frames.setdefault(frame_id, bytearray())
        frame += part
        self.held_bytes += len(part)
        if len(frame) > self._frame_bytes_max or self.held_bytes > self._held_bytes_max:
            raise FrameError("frame-too-large")
        if not is_last:
            return None
        self.held_bytes -= len(frame)
        return self._frames.pop(frame_id)
