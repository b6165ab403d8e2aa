"""Handles signals from the start of a process until its command installs its own handlers.

Loading an agent's modules takes most of a second. By default, SIGHUP would kill the process in that
time, and the kernel would discard SIGTERM for PID 1. The bundle's launchers cover the time before
Python runs: they ignore SIGHUP, and as PID 1 they block the stop signals, which then stay pending.
"""

import os
import signal
from typing import Final, NoReturn

STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
RELOAD_SIGNALS: Final = (signal.SIGHUP,) if hasattr(signal, "SIGHUP") else ()
"""Empty on Windows."""


class _DeferredSignal:
    """A signal handler that only records that it was called."""

    has_arrived = False

    def __call__(self, *_: object) -> None:
        self.has_arrived = True


def exit_on_stop_signals() -> None:
    """Make SIGINT and SIGTERM end the process without a traceback, even if it is PID 1."""
    for number in STOP_SIGNALS:
        signal.signal(number, _exit if os.getpid() == 1 else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)


def defer_sighup() -> None:
    """Record SIGHUP instead of dying of it. See `is_deferred`."""
    signal.signal(signal.SIGHUP, _DeferredSignal())


def ignore_unused_signals() -> None:
    """Survive the signals that do not stop Consul. Its operators send SIGUSR1 to dump metrics."""
    for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM):
        # Script checks and watch handlers would inherit SIG_IGN.
        signal.signal(number, lambda *_: None)


def is_deferred(handler: object) -> bool:
    """Return whether `handler`, from `signal.getsignal`, has recorded a signal."""
    return isinstance(handler, _DeferredSignal) and handler.has_arrived


def _exit(number: int, _: object) -> NoReturn:
    # This is the status that a shell reports for a process that the signal has killed.
    os._exit(128 + number)
