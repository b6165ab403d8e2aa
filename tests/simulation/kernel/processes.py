"""Processes and their threads.

A thread is a greenlet. It runs until it blocks, and then the scheduler continues. asyncio keeps the
running loop and task for each real thread, so every switch exchanges them. This is the only module
that calls asyncio's functions for that, whose names start with an underscore.
"""

import asyncio
import logging
from random import Random

from greenlet import getcurrent, greenlet

from tests.simulation.kernel.scheduler import scheduler

WAKE_S_MAX = 0.0002
"""A thread starts or wakes after a random delay, so that the order of threads varies by seed."""

_KERNEL = getcurrent()
_dead = []
"""Keeps ended processes referenced, or the garbage collector would run their `finally` blocks."""


class Process:
    """Runs `main` in a new thread, and exits with its result."""

    def __init__(self, host, main):
        self.host = host
        self.rng = Random(host.rng.random())
        self.sockets, self.threads, self.signal_handlers = {}, set(), {}
        self.started_at, self.ended_at = scheduler.now, None
        self.is_alive, self.is_paused = True, False
        self.is_at_task_limit = False
        self.exit_code = None
        """Negative after a fatal signal, as in `subprocess`."""
        self.wakeups_while_paused = []
        self.dialed_at = {}
        """When it first connected to another host, by TCP port."""
        self.main_thread = Thread(target=self._run, args=[main], process=self)
        self.main_thread.start()

    def _run(self, main):
        code = 1
        try:
            code = main()
        finally:
            self.exit(code)

    def exit(self, code):
        if self.is_alive:
            self.is_alive, self.exit_code, self.ended_at = False, code, scheduler.now
            _dead.append(self)
            for sock in list(self.sockets.values()):
                sock.close()

    def send_signal(self, number):
        if self.is_alive and number in self.signal_handlers:
            self.signal_handlers[number]()
        else:
            self.exit(-number)

    def resume(self):
        self.is_paused = False
        while self.wakeups_while_paused:
            self.wakeups_while_paused.pop().wake()


class Thread:
    """Replaces `threading.Thread`."""

    def __init__(self, *, target, args=(), name="", daemon=True, process=None):
        self.process = process or scheduler.process
        self.loop = None
        """The event loop that runs in this thread."""
        self._greenlet = greenlet(lambda: self._run(target, args), _KERNEL)
        self._greenlet.thread = self
        self._wait_count = 0
        """Numbers the thread's waits, so that a wakeup for an earlier wait is ignored."""
        self._ended = WaitQueue()

    def start(self):
        if self.process.is_at_task_limit:
            raise RuntimeError("can't start new thread")
        self.process.threads.add(self)
        self.wake()

    def is_alive(self):
        return self in self.process.threads

    def join(self, timeout=None):
        self._ended.wait_for(lambda: not self.is_alive(), timeout)

    def wake(self, delay_s=None):
        """End the thread's current wait after `delay_s`, or after a short random time."""
        if delay_s is None:
            delay_s = self.process.rng.random() * WAKE_S_MAX
        scheduler.after(delay_s, self._continue, self._wait_count)

    def block(self, timeout_s=None):
        """Switch to the scheduler until `wake` is called, or for at most `timeout_s`."""
        if timeout_s is not None:
            self.wake(timeout_s)
        loop = self.loop = asyncio._get_running_loop()
        if task := loop and asyncio.current_task(loop):
            asyncio._leave_task(loop, task)
        asyncio._set_running_loop(None)
        _KERNEL.switch()
        asyncio._set_running_loop(loop)
        if task:
            asyncio._enter_task(loop, task)

    def _continue(self, wait_count):
        process = self.process
        if wait_count != self._wait_count or not process.is_alive:
            return
        if process.is_paused:
            process.wakeups_while_paused.append(self)
            return
        self._wait_count += 1
        scheduler.process = process
        self._greenlet.switch()
        scheduler.process = None

    def _run(self, target, args):
        try:
            target(*args)
        except Exception:
            logging.exception("uncaught exception")
        self.process.threads.remove(self)
        self._greenlet.thread = None
        self._ended.wake_all()


class WaitQueue:
    """The threads that are blocked until some state changes."""

    def __init__(self):
        self._threads = []

    def wait_for(self, condition, timeout_s=None):
        """Block until `condition()` is true. Return False after a timeout."""
        end_at = None if timeout_s is None else scheduler.now + timeout_s
        while not condition():
            if end_at is not None and scheduler.now >= end_at:
                return False
            thread = current_thread()
            self._threads.append(thread)
            thread.block(None if end_at is None else end_at - scheduler.now)
            self._threads.remove(thread)
        return True

    def wake_all(self):
        for thread in self._threads:
            thread.wake()


def current_thread():
    return getcurrent().thread


def sleep(duration_s):
    current_thread().block(duration_s)
