"""The duties of PID 1, for a program that is a container's entry point.

The kernel makes PID 1 the parent of every orphaned process, which stays a zombie until PID 1 reaps
it. A program that reaped all children would take the exit status of its own from asyncio. So the
program continues in a child process, and PID 1 only reaps and forwards signals.
"""

import os
import signal
from collections.abc import Collection
from typing import NoReturn


def fork_if_init(forwarded: Collection[signal.Signals]) -> None:
    """If this process is PID 1, return in a new child process. Otherwise do nothing.

    PID 1 passes the signals in `forwarded` to that child, and exits with its exit code. Call this
    before starting threads or opening sockets.
    """
    if os.getpid() != 1:
        return
    awaited = {signal.SIGCHLD, *forwarded}
    # If SIGCHLD were ignored, the kernel would discard the child's exit status.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    if child := os.fork():
        _supervise(child, awaited)
    # Otherwise Ctrl-C would arrive twice: from the terminal, and from PID 1.
    os.setsid()
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _supervise(child: int, awaited: Collection[signal.Signals]) -> NoReturn:
    while True:
        if (number := signal.sigwait(awaited)) != signal.SIGCHLD:
            os.kill(child, number)
            continue
        # One signal can stand for several processes.
        while (reaped := os.waitpid(-1, os.WNOHANG))[0]:
            if reaped[0] == child:
                code = os.waitstatus_to_exitcode(reaped[1])
                # As in a shell, a process that a signal killed gives 128 plus its number.
                os._exit(code if code >= 0 else 128 - code)
