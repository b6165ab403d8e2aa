"""Dedicated threads for blocking calls that may hang, such as disk I/O and DNS lookups.

The event loop's default executor has only a few threads, and the process cannot exit until they
finish. A call that hangs there delays other work and blocks shutdown. Use the default executor only
for CPU-bound work.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from importlib import import_module
from typing import Any, Final, TypeVar

T = TypeVar("T")


async def in_thread(call: Callable[[], T]) -> T:
    """Run `call` in a new daemon thread, and return its result or raise its exception.

    If the caller is canceled, the thread keeps running and its result is discarded.
    """
    return await asyncio.wrap_future(_start_thread(call))


def prefetch(values: Iterator[T]) -> Iterator[T]:
    """Yield `values`, computing each next value in a thread while the caller uses the current one.

    No value may be None. This helps with work that releases the GIL, such as decompression.
    """
    next_value = _start_thread(partial(next, values, None))
    while (value := next_value.result()) is not None:
        next_value = _start_thread(partial(next, values, None))
        yield value


def _start_thread(call: Callable[[], T]) -> Future[T]:
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()

    def work() -> None:
        try:
            result = call()
        # Propagate every exception to the caller.
        except BaseException as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(result)

    threading.Thread(target=work, name="in_thread", daemon=True).start()
    return outcome


_importing: Final[set[str]] = set()
"""Names of the modules that a thread is currently importing."""


async def import_in_thread(name: str) -> Any:  # noqa: ANN401 -- a module
    """Import a module in a worker thread, because an import can block for up to a second."""
    if name in sys.modules and name not in _importing:
        return sys.modules[name]
    _importing.add(name)
    try:
        return await asyncio.to_thread(import_module, name)
    finally:
        _importing.discard(name)
