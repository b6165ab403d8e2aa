"""Sends large calls and responses in parts, so that other frames can overtake them.

On a slow link, a whole frame would delay every other frame until it has arrived. The sender keeps
the socket's queue short instead, and always continues the frame that has the least left to send.
"""

import asyncio
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from typing import Final, NamedTuple

from svcmesh.net.rpc.frames import FrameError, FrameType
from svcmesh.net.rpc.packing import pack

PART_BYTES: Final = 32 * 1024
"""The size of every part but the last. Frames up to this size are sent whole."""
UNSENT_BYTES_MAX: Final = 64 * 1024
"""No part is written while this much is waiting to be sent. It takes 0.13 s at 4 Mbit/s."""
POLL_S_MIN: Final = 0.002
POLL_S_MAX: Final = 0.032
"""The socket's queue is polled, because asyncio does not report when it drains."""


class _Waiting(NamedTuple):
    """A frame that is not completely sent. It sorts by the bytes left, then by age."""

    left_bytes: int
    frame_id: int
    packed: bytes
    before_last: Callable[[], None]


class PartSender:
    """The large frames that wait to be sent on one connection."""

    def __init__(
        self,
        *,
        write: Callable[[bytes], None],
        unsent_bytes: Callable[[], int],
        on_idle: Callable[[], None],
        on_stalled: Callable[[], None],
        stall_s: float,
    ) -> None:
        """Create a sender with nothing to send.

        Args:
            write: Writes one packed frame to the socket.
            unsent_bytes: Returns how many of the written bytes have not left this host.
            on_idle: Called when the last part has been written.
            on_stalled: Called when no part could be written for `stall_s`.
            stall_s: See `on_stalled`.
        """
        self._write, self._unsent_bytes = write, unsent_bytes
        self._on_idle, self._on_stalled, self._stall_s = on_idle, on_stalled, stall_s
        self._loop = asyncio.get_running_loop()
        self._waiting: list[_Waiting] = []
        """A heap."""
        self._frame_ids = count()
        self.held_bytes = 0
        """The total size of the waiting frames. Read-only outside this class."""
        self._timer: asyncio.Handle | None = None
        self._written_at = 0.0

    def add(self, packed: bytes, before_last: Callable[[], None] = lambda: None) -> None:
        """Queue a packed frame. `before_last` is called just before its last part is written."""
        heappush(self._waiting, _Waiting(len(packed), next(self._frame_ids), packed, before_last))
        self.held_bytes += len(packed)
        if self._timer is None:
            self._written_at = self._loop.time()
            self._timer = self._loop.call_soon(self._send, POLL_S_MIN)

    def close(self) -> None:
        """Discard the waiting frames."""
        if self._timer is not None:
            self._timer.cancel()
        self._waiting.clear()
        self.held_bytes = 0

    def _send(self, poll_s: float) -> None:
        now = self._loop.time()
        while self._waiting and self._unsent_bytes() < UNSENT_BYTES_MAX:
            frame = heappop(self._waiting)
            start = len(frame.packed) - frame.left_bytes
            is_last = frame.left_bytes <= PART_BYTES
            if is_last:
                self.held_bytes -= len(frame.packed)
                frame.before_last()
            else:
                heappush(self._waiting, frame._replace(left_bytes=frame.left_bytes - PART_BYTES))
            part = frame.packed[start : start + PART_BYTES]
            self._write(pack([FrameType.PART, frame.frame_id, part, is_last]))
            self._written_at, poll_s = now, POLL_S_MIN
        if not self._waiting:
            self._timer = None
            self._on_idle()
        elif now - self._written_at >= self._stall_s:
            self._on_stalled()
        else:
            self._timer = self._loop.call_later(poll_s, self._send, min(2 * poll_s, POLL_S_MAX))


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
