"""Dedicated threads for blocking calls that may hang, such as disk I/O and DNS lookups.

The event loop's default executor has only a few threads, and the process cannot exit until they
finish. A call that hangs there delays other work and blocks shutdown. Use the default executor only
for CPU-bound work.

At a limit on tasks, such as systemd's `TasksMax`, no thread can start. The functions here then
raise `ThreadLimitError`, which periodic work must treat as a temporary failure.
"""

import asyncio
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from importlib import import_module
from queue import SimpleQueue
from typing import Any, Final

SLOW_STEP_S: Final = 0.08
"""A step of a few milliseconds takes this long only in a process that is short of CPU time."""
PAUSE_S: Final = 0.4


class ThreadLimitError(OSError):
    """No thread could be started, so the call has not run. A later attempt may succeed.

    It is an `OSError`, like the failure of `fork` at the same limit, so code that retries after an
    I/O error needs no further case.
    """

    def __init__(self) -> None:
        super().__init__(reason := "cannot start a thread: the limit on tasks or memory is reached")
        self.strerror = reason


@contextmanager
def starting_thread() -> Iterator[None]:
    """Turn the `RuntimeError` that Python raises if no thread can start into `ThreadLimitError`."""
    try:
        yield
    except RuntimeError as error:
        raise ThreadLimitError from error


async def in_thread[T](call: Callable[[], T]) -> T:
    """Run `call` in a new daemon thread, and return its result or raise its exception.

    If the caller is canceled, the thread keeps running and its result is discarded.
    """
    return await _run_with(_start_thread, call)


class WorkerThread:
    """Runs blocking calls in order in one daemon thread, which starts with the first call.

    Use this instead of `in_thread` for frequent calls that are cheaper than starting a thread. A
    call that hangs delays only the later calls of the same worker.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._jobs: SimpleQueue[Callable[[], None] | None] | None = None

    async def run[T](self, call: Callable[[], T]) -> T:
        """Return the result of `call`, or raise its exception.

        If the caller is canceled, `call` still runs and its result is discarded.
        """
        if self._jobs is None:
            jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
            with starting_thread():
                threading.Thread(target=_work, args=[jobs], name=self._name, daemon=True).start()
            self._jobs = jobs
        return await _run_with(self._jobs.put, call)

    def close(self) -> None:
        """Let the thread exit after the pending calls, without waiting for them."""
        if self._jobs is not None:
            self._jobs.put(None)
            self._jobs = None


def _work(jobs: SimpleQueue[Callable[[], None] | None]) -> None:
    while (job := jobs.get()) is not None:
        job()
        del job  # It refers to the call's arguments and result, which can be large.


class ThreadPacer:
    """Pauses a thread's long computation after each slow step, unless `is_awaited()`.

    While a thread computes, the event loop waits for the GIL after every system call. Under a small
    CPU quota, it then reads too few datagrams to answer pings in time.
    """

    def __init__(self, is_awaited: Callable[[], bool]) -> None:
        self._is_awaited, self._began_at = is_awaited, time.monotonic()

    def end_step(self) -> None:
        if time.monotonic() - self._began_at >= SLOW_STEP_S and not self._is_awaited():
            time.sleep(PAUSE_S)
        self._began_at = time.monotonic()


def prefetch[T](values: Iterator[T]) -> Iterator[T]:
    """Yield `values`, computing each next value in a thread while the caller uses the current one.

    No value may be None. This helps with work that releases the GIL, such as decompression.
    """

    def fetch() -> Future[T | None]:
        job, outcome = _make_job(lambda: next(values, None))
        _start_thread(job)
        return outcome

    next_value = fetch()
    while (value := next_value.result()) is not None:
        next_value = fetch()
        yield value


def _start_thread(job: Callable[[], None]) -> None:
    with starting_thread():
        threading.Thread(target=job, name="in_thread", daemon=True).start()


async def _run_with[T](start: Callable[[Callable[[], None]], None], call: Callable[[], T]) -> T:
    job, outcome = _make_job(call)
    # Wrap it first: with a finished future, Python 3.14 would not yield to the event loop.
    result = asyncio.wrap_future(outcome)
    start(job)
    return await result


def _make_job[T](call: Callable[[], T]) -> tuple[Callable[[], None], Future[T]]:
    """Return a function that runs `call`, and the future that receives the outcome."""
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()

    def job() -> None:
        try:
            result = call()
        # Propagate every exception to the caller.
        except BaseException as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(result)

    return job, outcome


async def import_in_thread(name: str) -> Any:  # noqa: ANN401 -- a module
    """Import a module in a worker thread, because an import can block for up to a second."""
    # Python lists a module before its code has run, and marks it until then.
    if (module := sys.modules.get(name)) and not getattr(module.__spec__, "_initializing", False):
        return module
    try:
        with starting_thread():
            imported = asyncio.get_running_loop().run_in_executor(None, import_module, name)
    except ThreadLimitError:
        # Blocking the event loop once is better than ending the work that needs the module.
        return import_module(name)
    return await imported
