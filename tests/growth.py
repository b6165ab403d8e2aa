"""Finds work that grows faster than its input, without depending on the speed of the machine.

An input that takes notable CPU time is compared with a longer one. The work counts as worse than
linear only if every one of several trials shows it.
"""

import signal
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

FACTOR = 8
"""The longer input is this many times as long."""
RATIO_MAX = 3 * FACTOR
"""Three times the ratio of linear work, and less than half that of quadratic work."""
TRIALS = 4
STUCK_S = 60.0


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
