"""Repeats actions in the background."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor


@contextlib.contextmanager
def repeating(actions: list[Callable[[], None]]) -> Iterator[None]:
    """Call each action in a thread of its own, up to 20 times a second, until the block exits."""
    is_over = threading.Event()

    def repeat(action: Callable[[], None]) -> None:
        while not is_over.wait(0.05):
            action()

    with ThreadPoolExecutor(len(actions)) as pool:
        running = [pool.submit(repeat, action) for action in actions]
        try:
            yield
        finally:
            is_over.set()
        for future in running:
            future.result()
