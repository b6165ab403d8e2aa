"""Delays SIGTERM, so that an instance can leave traffic before its server stops accepting requests.

gunicorn and uvicorn close their listeners before they run any shutdown hook. This module therefore
wraps the server's own signal handler. While a `SigtermDelay` is open, SIGTERM only starts it. When
the last one is closed, the process sends itself SIGTERM again, which reaches the server's handler.

A repeated SIGTERM does not shorten the delay, because a worker can get one from systemd and another
from its parent.
"""

import asyncio
import os
import signal
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from types import FrameType
from typing import Final

from svcmesh.client.forks import PerProcess

_OPEN: Final[PerProcess[list[SigtermDelay]]] = PerProcess(list)


class SigtermDelay:
    """Runs a coroutine before the server gets SIGTERM, if `install_handler` has succeeded."""

    def __init__(self, work: Callable[[], Coroutine[None, None, None]]) -> None:
        """Open the delay. SIGTERM runs `work` in the current event loop, and then calls `close`."""
        self._loop, self._work = asyncio.get_running_loop(), work
        self._task: asyncio.Task[None] | None = None
        self._is_started = False
        _OPEN.get().append(self)

    def start(self) -> None:
        """Schedule the work. This runs in a signal handler, so it must take no lock."""
        was_started, self._is_started = self._is_started, True
        if not self._loop.is_running():
            self.close()
        elif not was_started:
            self._loop.call_soon_threadsafe(self._create_task)

    def close(self) -> None:
        """End the delay, and deliver the delayed signal unless another delay still holds it."""
        delays = _OPEN.get()
        if self in delays:
            delays.remove(self)
            if self._is_started and not any(other._is_started for other in delays):
                os.kill(os.getpid(), signal.SIGTERM)

    def _create_task(self) -> None:
        self._task = asyncio.create_task(self._work(), name="svcmesh: delay SIGTERM")
        self._task.add_done_callback(lambda _: self.close())


@dataclass(frozen=True, slots=True)
class _Handler:
    previous: Callable[[int, FrameType | None], object] | int

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if delays := _OPEN.get().copy():
            for delay in delays:
                delay.start()
        elif callable(self.previous):
            self.previous(number, frame)
        else:
            signal.signal(number, self.previous)
            signal.raise_signal(number)


def install_handler() -> None:
    """Wrap the current SIGTERM handler if that is possible. `has_handler` reports the result."""
    previous = signal.getsignal(signal.SIGTERM)
    # None stands for a handler that was installed from C, which Python cannot call.
    if previous is None or previous == signal.SIG_IGN or _is_asyncio(previous) or has_handler():
        return
    with suppress(ValueError):  # This is not the main thread.
        signal.signal(signal.SIGTERM, _Handler(previous))


def has_handler() -> bool:
    """Return whether SIGTERM reaches this module before it reaches the server."""
    return isinstance(signal.getsignal(signal.SIGTERM), _Handler)


def _is_asyncio(handler: object) -> bool:
    """Return whether `handler` comes from `add_signal_handler` of asyncio or uvloop.

    Wrapping it would delay nothing, because the event loop learns of signals through a pipe.
    """
    owner, module = getattr(handler, "__self__", None), getattr(handler, "__module__", None)
    return module == "asyncio.unix_events" or isinstance(owner, asyncio.AbstractEventLoop)
