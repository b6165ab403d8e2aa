"""Signal handlers that run in the event loop, also on Windows, where asyncio has none."""

import asyncio
import signal
from collections.abc import Callable

from svcmesh.lib.system import IS_WINDOWS


def add_signal_handler(number: signal.Signals, handler: Callable[[signal.Signals], None]) -> None:
    """Call `handler` with the signal, in the running event loop, whenever the signal arrives."""
    loop = asyncio.get_running_loop()
    if IS_WINDOWS:
        # A signal does not interrupt `select` there, so this runs when the loop next wakes up.
        signal.signal(number, lambda *_: loop.call_soon_threadsafe(handler, number))
    else:
        loop.add_signal_handler(number, handler, number)


def remove_signal_handler(number: signal.Signals) -> None:
    """Restore the default handling of a signal."""
    if IS_WINDOWS:
        signal.signal(number, signal.SIG_DFL)
    else:
        asyncio.get_running_loop().remove_signal_handler(number)


def ignore_handled_signals() -> None:
    """Ignore the signals that the running event loop still handles, until the process exits.

    Closing the loop would restore their default action, which kills the process.
    """
    # Private to asyncio, but `remove_signal_handler` would restore that action for a moment.
    handlers: dict[int, object] = getattr(asyncio.get_running_loop(), "_signal_handlers", {})
    while handlers:
        signal.signal(handlers.popitem()[0], signal.SIG_IGN)
        signal.set_wakeup_fd(-1)
