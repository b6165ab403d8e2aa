"""Lets asyncio's own event loop run on simulated sockets, threads and signals."""

import asyncio
import concurrent.futures
import selectors
import sys
from functools import partial
from selectors import EVENT_READ, EVENT_WRITE

from tests.simulation.kernel.processes import Thread, current_thread
from tests.simulation.kernel.scheduler import scheduler

TIMER_SLACK_S = 0.0005
"""Timers fire late, because epoll rounds timeouts up to whole milliseconds."""
WAKE_S = 0.00001
BUSY_POLLS_MAX = 50
"""Time passes after this many polls without a wait, so that a busy loop cannot stop the clock."""


class Selector(selectors.BaseSelector):
    """Replaces `selectors.DefaultSelector`. Like epoll, it is level-triggered."""

    def __init__(self):
        self._sockets = scheduler.process.sockets
        self._keys = {}
        self._candidates = {}
        """The sockets that may be ready, by descriptor."""
        self._blocked_thread = None
        self._busy_polls = 0

    def get_map(self):
        return self._keys

    def register(self, file, events, data=None):
        fd = file if isinstance(file, int) else file.fileno()
        key = self._keys[fd] = self._keys[file] = selectors.SelectorKey(file, fd, events, data)
        sock = self._candidates[fd] = self._sockets[fd]
        sock.on_ready[self] = self._on_ready
        return key

    def unregister(self, file):
        key = self._keys[file]
        del self._keys[key.fd]
        self._keys.pop(key.fileobj, None)
        self._candidates.pop(key.fd, None)
        return key

    def select(self, timeout=None):
        ready = self._poll() if self._candidates else []
        if ready or timeout == 0:
            self._busy_polls += 1
            if self._busy_polls < BUSY_POLLS_MAX:
                return ready
            timeout = 0
        self._busy_polls = 0
        self._blocked_thread = current_thread()
        self._blocked_thread.block(None if timeout is None else timeout + TIMER_SLACK_S)
        self._blocked_thread = None
        return self._poll() if self._candidates else []

    def _poll(self):
        ready, candidates, self._candidates = [], self._candidates, {}
        for fd, sock in candidates.items():
            key = self._keys[fd]
            events = EVENT_READ if sock.is_readable() else 0
            if not sock.is_connecting:
                events |= EVENT_WRITE
            if events & key.events and not sock.is_closed:
                ready.append((key, events & key.events))
                self._candidates[fd] = sock
        return ready

    def _on_ready(self, sock):
        if sock.fd in self._keys:
            self._candidates[sock.fd] = sock
            if self._blocked_thread:
                self._blocked_thread.wake(WAKE_S)
                self._blocked_thread = None


def hash_by_number(self):
    """Replaces the hash by memory address, with which the order of a set differs between runs."""
    try:
        return self._simulated_hash
    except AttributeError:
        object.__setattr__(self, "_simulated_hash", scheduler.next_number())
        return self._simulated_hash


class Task(asyncio.Task):
    __hash__ = hash_by_number


class Future(asyncio.Future):
    __hash__ = hash_by_number


class EventLoop(asyncio.SelectorEventLoop):
    """Replaces `asyncio.SelectorEventLoop`, from which the agent derives its event loop."""

    def create_task(self, coro, **options):
        return Task(coro, loop=self, **options)

    def create_future(self):
        return Future(loop=self)

    def add_signal_handler(self, number, *call):
        scheduler.process.signal_handlers[number] = partial(self.call_soon_threadsafe, *call)

    def remove_signal_handler(self, number):
        return scheduler.process.signal_handlers.pop(number, None) is not None

    def run_in_executor(self, executor, call, *args):
        outcome = concurrent.futures.Future()
        outcome.set_running_or_notify_cancel()

        def work():
            try:
                outcome.set_result(call(*args))
            except Exception as error:
                outcome.set_exception(error)

        Thread(target=work).start()
        return asyncio.wrap_future(outcome, loop=self)

    def subprocess_exec(self, *args, **options):
        raise NotImplementedError("child processes are not simulated")

    subprocess_shell = subprocess_exec


def share_asyncgen_hooks():
    """Close each abandoned asynchronous generator on the loop that started it.

    A loop installs hooks for that, but Python has only one pair of them for each real thread.
    """
    loops = {}

    def remember(generator):
        loops[id(generator)] = asyncio.get_running_loop()

    def close(generator):
        if not (loop := loops.pop(id(generator))).is_closed():
            loop.call_soon_threadsafe(loop.create_task, generator.aclose())

    sys.set_asyncgen_hooks(remember, close)
    sys.set_asyncgen_hooks = lambda *args, **hooks: None
