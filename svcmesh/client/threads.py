"""Operating system threads, locks and signals that also work after gevent's monkey patching.

gevent turns a `threading.Thread` into a greenlet, which must not run an event loop. asyncio would
report that loop as running in all other greenlets, so Django would refuse database queries and a
second client could not start. A greenlet also survives a fork, and would keep using the parent's
connections in the child.

Each function checks for gevent when it is called, because gunicorn patches a worker after it has
preloaded the application. This module never imports gevent into a program that does not use it.
"""

import asyncio
import sys
import threading
import warnings
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any, Final, ParamSpec, Protocol, TypeVar

T = TypeVar("T")
P = ParamSpec("P")

_UWSGI_WITHOUT_THREADS: Final = (
    "uWSGI runs no threads between requests, so the svcmesh client's heartbeats, watches and lock "
    "renewals will stop: set the uWSGI option enable-threads"
)


class Signal(Protocol):
    """A one-time notification from any thread to the thread that created the signal."""

    def set(self) -> None: ...

    def wait(self) -> object: ...


def new_signal() -> Signal:
    """Return a signal. Under gevent, other greenlets keep running while one waits for it."""
    return _GeventSignal() if uses_gevent() else threading.Event()


def new_lock() -> threading.Lock:
    """Return a lock that blocks the whole thread. Do not wait for I/O while holding it."""
    lock: threading.Lock = _original("allocate_lock")() if uses_gevent() else threading.Lock()
    return lock


def start_thread(function: Callable[[], None], name: str) -> Callable[[], None]:
    """Run `function` in a daemon thread. Return a function that waits for the thread to end."""
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        warnings.warn(_UWSGI_WITHOUT_THREADS, RuntimeWarning, stacklevel=1)
    if not uses_gevent():
        thread = threading.Thread(target=function, name=name, daemon=True)
        thread.start()
        return thread.join
    running = new_lock()
    running.acquire()

    def run() -> None:
        try:
            function()
        finally:
            import_module("gevent").get_hub().destroy(destroy_loop=True)
            running.release()

    def join() -> None:
        with running:
            pass

    _original("start_new_thread")(run, ())
    return join


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return an event loop for the calling thread, which must come from `start_thread`."""
    loop = asyncio.new_event_loop()
    if uses_gevent():
        loop.set_default_executor(_GeventExecutor())
    return loop


def uses_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_anything_patched())


def _original(name: str) -> Any:  # noqa: ANN401 -- gevent has no type information
    return import_module("gevent.monkey").get_original("_thread", name)


class _GeventSignal:
    def __init__(self) -> None:
        self._loop = import_module("gevent").get_hub().loop
        self._event = import_module("gevent.event").Event()

    def set(self) -> None:
        self._loop.run_callback_threadsafe(self._event.set)

    def wait(self) -> None:
        # Without an active watcher, gevent takes a wait for another thread to be a deadlock.
        with self._loop.async_() as watcher:
            watcher.start(lambda: None)
            self._event.wait()


class _GeventExecutor(ThreadPoolExecutor):
    """Runs each name lookup or file operation of an event loop in a greenlet of its own.

    The standard executor would leave idle greenlets in the loop's thread, and Python would wait
    for them at exit.
    """

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()
        loop = asyncio.get_running_loop()

        def run() -> None:
            try:
                finish = partial(future.set_result, fn(*args, **kwargs))
            except Exception as error:
                finish = partial(future.set_exception, error)
            # asyncio does not wake its loop for a future that is completed in the loop's thread.
            with suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(finish)

        import_module("gevent").spawn(run)
        return future
