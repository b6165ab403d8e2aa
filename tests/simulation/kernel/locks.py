"""The blocking parts of `threading`, `queue` and `concurrent.futures`, for simulated threads."""

from collections import deque
from concurrent.futures import Future

from tests.simulation.kernel.processes import WaitQueue


class Event:
    def __init__(self):
        self._is_set, self._waiting = False, WaitQueue()

    def is_set(self):
        return self._is_set

    def set(self):
        self._is_set = True
        self._waiting.wake_all()

    def clear(self):
        self._is_set = False

    def wait(self, timeout=None):
        return self._waiting.wait_for(self.is_set, timeout)


class Lock:
    def __init__(self):
        self._is_held, self._waiting = False, WaitQueue()

    def acquire(self, *, timeout=None):
        if self._is_held and not self._waiting.wait_for(lambda: not self._is_held, timeout):
            return False
        self._is_held = True
        return True

    def release(self, *_):
        self._is_held = False
        self._waiting.wake_all()

    __enter__, __exit__ = acquire, release


class SimpleQueue:
    def __init__(self):
        self._items, self._waiting = deque(), WaitQueue()

    def empty(self):
        return not self._items

    def put(self, item):
        self._items.append(item)
        self._waiting.wake_all()

    def get(self):
        self._waiting.wait_for(lambda: self._items)
        return self._items.popleft()


def future_result(future, timeout=None, real=Future.result):
    if not future.done():
        done = Event()
        future.add_done_callback(lambda _: done.set())
        done.wait(timeout)
    return real(future, 0)
