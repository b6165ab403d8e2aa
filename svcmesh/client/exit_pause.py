"""Pauses a client's loop thread when a program that uses gevent exits.

Python ends a daemon thread that wakes up during the interpreter's shutdown. If the thread is
waiting in a greenlet then, as it does under gevent, that crashes the process. A paused thread waits
for a plain lock instead, and does not wake up.
"""

import asyncio
import atexit
from typing import Final

from svcmesh.client import threads
from svcmesh.client.forks import this_process

PAUSE_WAIT_S: Final = 5.0
"""How long an exiting process waits for the loop thread to pause."""


class ExitPause:
    """Pauses one loop thread in an `atexit` function, but only under gevent."""

    def __init__(self, loop: asyncio.AbstractEventLoop, waiters: threads.Waiters) -> None:
        self._loop, self._waiters = loop, waiters
        self._process = this_process()
        self._resumed: threads.Latch | None = None
        if threads.uses_gevent():
            atexit.register(self._pause)

    @property
    def is_active(self) -> bool:
        return self._resumed is not None and not self._resumed.is_set

    def resume(self) -> None:
        """End the pause, if it has begun, because a later `atexit` function uses the client."""
        if self._resumed is not None:
            self._resumed.set()

    def close(self) -> None:
        atexit.unregister(self._pause)

    def _pause(self) -> None:
        if self._process != this_process():  # A child inherits `atexit` functions, but no thread.
            return
        paused, resumed = threads.Latch(), threads.Latch()

        def block_thread() -> None:
            paused.set()
            resumed.wait()

        self._resumed = resumed
        threads.schedule(self._loop, block_thread)
        self._waiters.wait(paused, PAUSE_WAIT_S)
