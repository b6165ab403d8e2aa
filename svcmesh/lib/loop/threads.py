"""Blocking calls on threads of their own: for what may hang, as disks and resolvers do.

The loop's pool has a handful of threads for everybody, and no process ends before they do: one call
that hangs there keeps others from working, and the agent from ending. That pool is for work that
takes processor time only.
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
    """Make a call on a thread that nobody else needs; what it returns or raises.

    When cancelled, the call goes on, and nobody waits for it.
    """
    return await asyncio.wrap_future(_begin(call))


def ahead(values: Iterator[T]) -> Iterator[T]:
    """The same values, none of them None: while the caller is at one, a thread gets the next.

    For what leaves the interpreter to others for long, as the unpacking of megabytes does.
    """
    following = _begin(partial(next, values, None))
    while (value := following.result()) is not None:
        following = _begin(partial(next, values, None))
        yield value


def _begin(call: Callable[[], T]) -> Future[T]:
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()

    def work() -> None:
        try:
            result = call()
        # Whoever asked is told, whatever it is.
        except BaseException as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(result)

    threading.Thread(target=work, name="in_thread", daemon=True).start()
    return outcome


_importing: Final[set[str]] = set()
"""Modules that a thread is at."""


async def imported(name: str) -> Any:  # noqa: ANN401 -- a module
    """A module that few agents need, imported beside the event loop: that takes up to a second."""
    if name in sys.modules and name not in _importing:
        return sys.modules[name]
    _importing.add(name)
    try:
        return await asyncio.to_thread(import_module, name)
    finally:
        _importing.discard(name)
