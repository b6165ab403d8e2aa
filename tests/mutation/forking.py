"""Run collected tests in a forked process, which saves starting pytest for every mutation."""

import os
import resource
import signal
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from multiprocessing import Pipe
from multiprocessing.connection import Connection

import pytest
from _pytest.runner import runtestprotocol

MEMORY_BYTES_MAX = 2 << 30
"""Stops a mutation that allocates in an endless loop."""


class Outcome(Enum):
    PASSED = auto()
    FAILED = auto()
    TIMED_OUT = auto()


def run_forked(
    tests: Sequence[pytest.Item],
    prepare: Callable[[pytest.Item], None],
    timeout_s: Callable[[pytest.Item], float],
) -> Iterator[tuple[pytest.Item, Outcome, float]]:
    """Yield each test with its outcome and duration, and stop after the first that does not pass.

    `prepare` is called in the child process before each test. A crash counts as a failure.
    """
    receiver, sender = Pipe(duplex=False)
    pid = os.fork()
    if pid == 0:
        try:
            _run_in_child(tests, prepare, sender)
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(0)
    sender.close()
    try:
        for test in tests:
            outcome, duration_s = Outcome.TIMED_OUT, 0.0
            if receiver.poll(max(0.0, timeout_s(test))):
                try:
                    outcome, duration_s = receiver.recv()
                except EOFError:
                    outcome = Outcome.FAILED
            yield test, outcome, duration_s
            if outcome is not Outcome.PASSED:
                return
    finally:
        receiver.close()
        os.kill(pid, signal.SIGKILL)
        # The child's process group also contains the processes that its tests started.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def _run_in_child(
    tests: Sequence[pytest.Item], prepare: Callable[[pytest.Item], None], results: Connection
) -> None:
    os.setsid()
    with suppress(ValueError):  # The limit is already lower, or the system does not support it.
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    for test, following in zip(tests, [*tests[1:], None], strict=True):
        prepare(test)
        started_at = time.monotonic()
        reports = runtestprotocol(test, log=False, nextitem=following)
        has_failed = any(report.failed for report in reports)
        outcome = Outcome.FAILED if has_failed else Outcome.PASSED
        results.send((outcome, time.monotonic() - started_at))
        if has_failed:
            return
