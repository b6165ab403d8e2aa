"""Pauses the clients' loop threads while the program forks.

A child gets a copy of every lock, but only the thread that forked. If a loop thread holds a lock at
that moment, such as that of an import, of OpenSSL or of a log file, nothing releases the child's
copy, and the child hangs when it needs the lock. So `os.fork` runs these steps:

1. `_before_fork` asks each loop thread to pause between two callbacks, where it holds no lock, and
   waits until all have paused.
2. The process forks.
3. `_after_fork_in_parent` resumes the threads.

A signal handler can raise an exception, such as `KeyboardInterrupt`, during the wait. Python
discards the exceptions of fork hooks and forks anyway, so the hooks handle that case themselves:
the parent raises the exception when `os.fork` returns, and the child exits.

Servers that fork in C, such as uWSGI, run these hooks only if they are configured to.
"""

import asyncio
import inspect
import os
import sys
import time
from types import FrameType
from typing import Final, NoReturn

from svcmesh.client import threads
from svcmesh.client.executor import Executor
from svcmesh.client.exit_pause import ExitPause
from svcmesh.client.forks import PerProcess

FORK_WAIT_S: Final = 2.0
"""How long a fork waits for all loop threads to pause. After that, it goes ahead anyway."""

PAUSE_S_MAX: Final = FORK_WAIT_S + 1.0
"""When a pause ends by itself, in case a signal has kept the hook after the fork from running."""

EXECUTOR_POLL_S: Final = 0.001

_PAUSES: Final[PerProcess[list[ForkPause]]] = PerProcess(list)
"""One item for each running loop thread."""

_RESUME_LATCHES: Final[dict[int, threads.Latch]] = {}
"""Maps the ID of each forking thread to the latch that its paused loop threads wait for."""

_INTERRUPTIONS: Final[dict[int, BaseException]] = {}
"""Maps the ID of a forking thread to the exception that has interrupted its hook."""


class ForkPause:
    """Makes each fork pause one loop thread, until `close`. Create it on that thread."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        hub: threads.Hub,
        executor: Executor,
        waiters: threads.Waiters,
        exit_pause: ExitPause,
    ) -> None:
        self._loop, self._hub, self._executor = loop, hub, executor
        self._waiters, self._exit_pause = waiters, exit_pause
        self._thread_id = threads.thread_id()
        self._unanswered_deadline_at: float | None = None
        """The deadline of the oldest request to pause that the thread has not yet seen.

        Later forks keep this deadline, so a thread that is stuck delays only the first of them.
        """
        _PAUSES.get().append(self)

    def close(self) -> None:
        _PAUSES.get().remove(self)

    def pause(self, resumed: threads.Latch, deadline_at: float) -> None:
        """Block the loop thread until `resumed` is set. Wait for that until `deadline_at`."""
        # The loop thread itself can fork, in a log handler.
        if threads.thread_id() == self._thread_id or self._exit_pause.is_active:
            return
        if sys.is_finalizing():  # The loop thread can no longer run.
            return
        paused = threads.Latch()

        def block_thread() -> None:
            self._unanswered_deadline_at = None
            if paused.is_set:
                return
            if self._executor.has_recent_work and not resumed.is_set:  # Jobs hold locks too.
                self._loop.call_later(EXECUTOR_POLL_S, block_thread)
            else:
                paused.set()
                resumed.wait(PAUSE_S_MAX)

        deadline_at = self._unanswered_deadline_at = self._unanswered_deadline_at or deadline_at
        threads.schedule(self._loop, block_thread)
        # Under gevent, the loop may be waiting for a lock of one of the program's greenlets, which
        # cannot run during the fork. The thread is then idle in its hub, and pauses there.
        self._hub.call_soon(block_thread)
        self._waiters.wait(paused, max(0.0, deadline_at - time.monotonic()))


def resume() -> None:
    """Resume the loop threads that the calling thread has paused for a fork, if there are any.

    Each call of the client does this first. Otherwise a call from a signal handler or from another
    fork hook would wait for a thread that is waiting for the caller.
    """
    if _RESUME_LATCHES and (resumed := _RESUME_LATCHES.pop(threads.thread_id(), None)):
        resumed.set()


def _before_fork() -> None:
    try:
        resumed = _RESUME_LATCHES.setdefault(threads.thread_id(), threads.Latch())
        deadline_at = time.monotonic() + FORK_WAIT_S
        # Pause one after another, in a fixed order. Otherwise two threads that fork at once could
        # each pause one loop thread, and then wait for each other.
        for one in _PAUSES.get().copy():
            one.pause(resumed, deadline_at)
    except BaseException as interruption:
        _INTERRUPTIONS[threads.thread_id()] = interruption


def _after_fork_in_parent() -> None:
    try:
        resume()
    except BaseException as interruption:
        _INTERRUPTIONS[threads.thread_id()] = interruption
    error = _INTERRUPTIONS.pop(threads.thread_id(), None)
    if error is not None and (hook := inspect.currentframe()) and hook.f_back:
        _raise_in_frame(hook.f_back, error)  # the frame that has called `os.fork`


def _after_fork_in_child() -> None:
    if threads.thread_id() in _INTERRUPTIONS:
        # The parent gets an exception instead of this child's ID, so it could never stop the child.
        os._exit(0)
    _RESUME_LATCHES.clear()
    _INTERRUPTIONS.clear()


def _raise_in_frame(frame: FrameType, error: BaseException) -> None:
    """Raise `error` in `frame`, a caller of this function, as soon as that frame continues.

    This uses the interface for debuggers (see `sys.settrace`). Python calls a frame's trace
    function before the frame's next instruction. If that function raises an exception, the frame
    gets the exception, and Python turns tracing off for the thread, also that of a real debugger.

    The alternatives are worse. Blocking signals during the hook does not help, because Python runs
    a handler some time after its signal, which may have come just before. An audit hook slows the
    whole program. A wrapper for `os.fork` is bypassed by gevent and by `from os import fork`.
    """

    def trace(*_: object) -> NoReturn:
        raise error

    # Without `f_trace_opcodes`, Python would call `trace` only when the frame reaches a new line.
    frame.f_trace, frame.f_trace_opcodes = trace, True
    sys.settrace(lambda *_: None)  # turns tracing on, without tracing any other frame


# `logging` and `concurrent.futures.thread` have fork hooks that take locks, which a loop thread may
# need before it can pause. The imports above have registered those hooks, and Python runs the
# newest `before` hook first, so these locks are still free during `_before_fork`.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_before_fork,
        after_in_parent=_after_fork_in_parent,
        after_in_child=_after_fork_in_child,
    )
