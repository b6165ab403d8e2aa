"""Delays between attempts to repeat a failed action."""

from collections.abc import Iterator
from typing import Final

RETRY_S_MIN: Final = 1.0
RETRY_S_MAX: Final = 10.0


def retry_delays_s(first_s: float = RETRY_S_MIN, last_s: float = RETRY_S_MAX) -> Iterator[float]:
    """Yield delays that double from `first_s` and then stay at `last_s`."""
    delay_s = first_s
    while True:
        yield delay_s
        delay_s = min(2 * delay_s, last_s)
