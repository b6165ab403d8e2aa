"""An event loop that keeps serving DNS and gossip during a burst of other work.

asyncio runs all callbacks that are ready before it polls its sockets again. A thousand HTTP
requests that arrive together thus delay a DNS query by half a second, although each one is short.

This loop puts a *checkpoint* after every few callbacks, which reads the UDP sockets if they have
waited for a while. Other callbacks keep their order. Checkpoints enter the loop's queue in the two
ways that bursts do: as I/O events from the selector, and through `call_soon`, which resumes tasks.
Neither needs a private part of asyncio. Timers get no checkpoints, because they do little more than
resume a task.
"""

import socket
from asyncio import Handle
from collections.abc import Callable
from contextvars import Context, copy_context
from functools import partial
from selectors import EVENT_READ, DefaultSelector, SelectorKey
from time import monotonic
from typing import Any, Final

from gossip import WatchedEventLoop
from gossip.driver.loop_monitor import WatchedSelector

PATIENCE_S: Final = 0.002
"""How long other callbacks may run before a checkpoint reads the UDP sockets."""

STRIDE: Final = 4
"""The number of callbacks between two checkpoints. The longest common callback is a TLS handshake,
with up to 3 ms. A checkpoint with nothing to do takes about a microsecond.
"""


class _CheckpointSelector(WatchedSelector):
    """Reports an extra I/O event, `checkpoint`, after every `STRIDE` real ones."""

    checkpoint: tuple[SelectorKey, int]
    due_at = 0.0
    """When the UDP sockets will have waited for `PATIENCE_S`."""
    scheduled_count = 0
    """The number of `call_soon` calls since the last poll."""

    def select(self, timeout: float | None = None) -> list[tuple[SelectorKey, int]]:
        events = super().select(timeout)
        self.due_at, self.scheduled_count = monotonic() + PATIENCE_S, 0
        if len(events) > STRIDE:
            for position in reversed(range(STRIDE, len(events), STRIDE)):
                events.insert(position, self.checkpoint)
        return events


class DatagramsFirstLoop(WatchedEventLoop):
    """Gives priority to every datagram socket that is passed to `add_reader`."""

    def __init__(self) -> None:
        self._checkpoints = _CheckpointSelector()
        self._checkpoint_context = Context()
        """Shared by this loop's checkpoints, so that asyncio does not copy a context for each."""
        self._datagrams = DefaultSelector()
        """The datagram sockets, each with its callback as the key's data."""
        super().__init__(self._checkpoints)
        # An event must belong to a registered socket. Nothing is ever sent to this one.
        self._silent_pair = socket.socketpair()
        super().add_reader(self._silent_pair[0], self._checkpoint)
        self._checkpoints.checkpoint = self._checkpoints.get_key(self._silent_pair[0]), EVENT_READ

    def add_reader(self, fd: Any, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]  # noqa: ANN401 -- as in asyncio
        super().add_reader(fd, callback, *args)
        self._forget(fd)
        if isinstance(fd, socket.socket) and fd.type == socket.SOCK_DGRAM:
            self._datagrams.register(fd, EVENT_READ, partial(copy_context().run, callback, *args))

    def remove_reader(self, fd: Any) -> bool:  # noqa: ANN401 -- a socket or its number
        self._forget(fd)
        return super().remove_reader(fd)

    def call_soon(
        self,
        callback: Callable[..., object],
        *args: object,
        context: Context | None = None,
    ) -> Handle:
        checkpoints = self._checkpoints
        checkpoints.scheduled_count += 1
        if not checkpoints.scheduled_count % STRIDE:
            super().call_soon(self._checkpoint, context=self._checkpoint_context)
        return super().call_soon(callback, *args, context=context)

    def close(self) -> None:
        super().close()
        self._datagrams.close()
        for sock in self._silent_pair:
            sock.close()

    def _forget(self, fd: Any) -> None:  # noqa: ANN401 -- a socket or its number
        if fd in (self._datagrams.get_map() or ()):
            self._datagrams.unregister(fd)

    def _checkpoint(self) -> None:
        if monotonic() < self._checkpoints.due_at or not (readers := self._datagrams.get_map()):
            return
        for key, _ in self._datagrams.select(0):
            # An earlier callback may have removed this reader.
            if readers.get(key.fd) is key:
                key.data()
        self._checkpoints.due_at = monotonic() + PATIENCE_S
