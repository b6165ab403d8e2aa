"""Delays between attempts to repeat a failed action."""

from collections.abc import Iterator
from typing import Final

RETRY_S_MIN: Final = 1.0
RETRY_S_MAX: Final = 10.0


def retry_delays_s() -> Iterator[float]:
    """Yield delays that double from `RETRY_S_MIN` and then stay at `RETRY_S_MAX`."""
    delay_s = RETRY_S_MIN
    while True:
        yield delay_s
        delay_s = min(2 * delay_s, RETRY_S_MAX)
