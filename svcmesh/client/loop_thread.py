"""Runs coroutines for the blocking client on an event loop in a background thread."""

import asyncio
import atexit
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, TypeVar

from svcmesh.client import threads
from svcmesh.client.errors import ClientClosedError
from svcmesh.client.forks import PerProcess, this_process

T = TypeVar("T")

PAUSE_WAIT_S: Final = 5.0
"""How long an exiting process waits for the loop thread to pause."""


class LoopThread:
    """An event loop in a background thread, started on first use and stopped by `close`.

    A forked child starts a thread and a loop of its own. It never runs the parent's loop, so it
    leaves the parent's connections, registrations and locks alone.
    """

    def __init__(self, owner: object = None) -> None:
        """Create the object. `owner` holds the connections that will use the loop."""
        self._lock = PerProcess(threads.new_lock)
        self._running = PerProcess(lambda: _RunningLoop(owner))
        """Created only while `_lock` is held."""
        self._is_closed = False

    def call_soon(self, function: Callable[[], object]) -> None:
        """Schedule a call on the loop thread, without waiting for it.

        Raises:
            ClientClosedError: The loop thread was stopped.
        """
        with self._lock.get():
            if self._is_closed:
                raise ClientClosedError("the client is closed")
            self._running.get().call_soon(function)

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop thread and return its result.

        Interrupting the calling thread cancels the coroutine.

        Raises:
            ClientClosedError: The loop thread was stopped before or during the call.
        """
        return _run(coroutine, self.call_soon)

    def close(self, last: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `last`, cancel all other tasks, and stop the thread, if this process has one."""
        with self._lock.get():
            was_closed, self._is_closed = self._is_closed, True
            running = self._running.peek()
        if was_closed or running is None:
            return
        _run(last(), running.call_soon)
        running.stop()


class _RunningLoop:
    def __init__(self, owner: object) -> None:
        self.loop: asyncio.AbstractEventLoop
        self._failure: Exception | None = None
        self._process = this_process()
        self._resume: Callable[[], None] | None = None
        """Ends the pause of the thread, if it is paused."""
        # The thread creates the loop, because gevent ties sockets to the thread that creates them.
        self._starting = threads.new_lock()
        self._starting.acquire()
        self._join = threads.start_thread(lambda: self._run(owner), "svcmesh client")
        self._starting.acquire()
        if self._failure is not None:
            raise self._failure
        if threads.uses_gevent():
            atexit.register(self._pause)

    def call_soon(self, function: Callable[[], object]) -> None:
        resume, self._resume = self._resume, None
        if resume is not None:
            resume()
        self.loop.call_soon_threadsafe(function)

    def stop(self) -> None:
        atexit.unregister(self._pause)
        self.call_soon(self.loop.stop)
        self._join()

    def _pause(self) -> None:
        """Block the thread until the next `call_soon`, which a later exit handler may still make.

        Python ends a thread that wakes up during the interpreter's shutdown. If the thread is
        waiting in a greenlet then, as it does under gevent, that crashes the process.
        """
        if self._process != this_process():
            return
        pausing, paused = threads.new_lock(), threads.new_lock()
        pausing.acquire()
        paused.acquire()

        def block() -> None:
            pausing.release()
            paused.acquire()

        self.call_soon(block)
        self._resume = paused.release
        pausing.acquire(timeout=PAUSE_WAIT_S)

    def _run(self, _owner: object) -> None:
        # A forked child never releases this frame, so `_owner` is not finalized there. Its
        # finalizers would remove the parent's connections from the epoll instance that both share.
        try:
            self.loop = threads.new_event_loop()
        except Exception as error:  # for example, no file descriptor is left
            self._failure = error
            return
        finally:
            self._starting.release()
        # On exit, the runner cancels any remaining tasks.
        with asyncio.Runner(loop_factory=lambda: self.loop):
            self.loop.run_forever()


def _run(coroutine: Coroutine[Any, Any, T], call_soon: Callable[[Callable[[], None]], object]) -> T:
    """Run a coroutine as a task in the thread of `call_soon`, and wait for its result."""
    done = threads.new_signal()
    tasks: list[asyncio.Task[T]] = []

    def start() -> None:
        tasks.append(asyncio.create_task(coroutine))
        tasks[0].add_done_callback(lambda _: done.set())

    def cancel() -> None:
        tasks[0].cancel()

    try:
        call_soon(start)
    except ClientClosedError:
        coroutine.close()
        raise
    try:
        done.wait()
    except BaseException:
        with suppress(ClientClosedError):
            call_soon(cancel)
        raise
    if tasks[0].cancelled():
        raise ClientClosedError("the client was closed during the call")
    return tasks[0].result()
