"""Finds work that grows faster than its input, without depending on the speed of the machine.

An input that takes notable CPU time is compared with a longer one. The work counts as worse than
linear only if every one of several trials shows it.
"""

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

FACTOR = 8
"""The longer input is this many times as long."""
RATIO_MAX = 3 * FACTOR
"""Three times the ratio of linear work, and less than half that of quadratic work."""
TRIALS = 4
STUCK_S = 60.0
MEASURABLE_S = 0.03
"""Some CPU clocks advance only every 10 ms, so a short call is repeated for this long."""


def cpu_time_s(function, argument):
    """Return the CPU time of one call."""
    started_s, used_s, calls = time.process_time(), 0, 0
    while used_s < MEASURABLE_S:
        function(argument)
        calls += 1
        used_s = time.process_time() - started_s
    return used_s / calls


@contextmanager
def interrupted_if_stuck() -> Iterator[None]:
    """Fail the test if the block uses `STUCK_S` of CPU time, even inside a regular expression."""
    former = signal.signal(signal.SIGVTALRM, lambda *_: pytest.fail("an input took far too long"))
    signal.setitimer(signal.ITIMER_VIRTUAL, STUCK_S)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, former)
