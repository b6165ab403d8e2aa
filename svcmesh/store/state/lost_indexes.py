"""Decides how many indexes a recovery skips, so that it reuses none that the lost servers issued.

Clients rely on an index naming one write: in check-and-set, blocking queries and fencing tokens.
Indexes are not derived from the clock, because some clients have 32-bit fields for them.
"""

from typing import Final

LOST_MIN: Final = 2**24
"""About 200 writes a second for a day."""
LOST_MAX: Final = 2**27
LOST_PER_S: Final = 100
INT32_END: Final = 2**31


def estimate_lost(*, age_s: float) -> int:
    """Return how many indexes a lost cluster may have issued after a state that is `age_s` old.

    The age also separates two recoveries from one snapshot.
    """
    return min(LOST_MIN + LOST_PER_S * max(0, int(age_s)), LOST_MAX)


def skipped_count(lost: int, *, after: int) -> int:
    """Return how many of the `lost` indexes above the index `after` are skipped.

    A recovery uses at most a sixteenth of the remaining 32-bit indexes, so that repeated recoveries
    do not exhaust them. This is part of the state machine: changing it needs a new command.
    """
    return min(lost, (INT32_END - after) // 16) if after < INT32_END else lost
