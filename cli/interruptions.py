"""Warns that an operation may continue on the agent after its command has ended."""

import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from svcmesh.lib.startup_signals import RELOAD_SIGNALS

from .errors import NoResponseError
from .output import echo


@contextmanager
def may_still_complete(warning: str) -> Iterator[None]:
    """Print `warning` if a signal or a lost connection ends a request before its response."""

    def warn_and_exit(number: int, _: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        try:
            echo(warning, err=True)
        finally:
            signal.raise_signal(number)

    with ExitStack() as handlers:
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGTERM, *RELOAD_SIGNALS):
                if signal.getsignal(number) is signal.SIG_DFL:
                    signal.signal(number, warn_and_exit)
                    handlers.callback(signal.signal, number, signal.SIG_DFL)
        try:
            yield
        except KeyboardInterrupt:
            echo(f"\n{warning}", err=True)
            raise
        except NoResponseError as error:
            error.advice = warning
            raise
