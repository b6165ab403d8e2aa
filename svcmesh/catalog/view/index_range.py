"""Chooses the range of catalog indexes for one run of an agent.

A blocking query waits only if it has exactly the current index. A run therefore needs indexes that
no earlier run and no other agent is likely to have returned, but not high ones. They stay below
2^31 for 100,000 starts, because some clients have 32-bit fields for them.
`api/common/foreign_indexes.py` serves the clients that come with a higher index.

`agent/membership/persistent_state.py` saves the reservations. This module does no I/O.
"""

from random import Random
from typing import Final, NamedTuple

NEW_FIRST_MAX: Final = 2**28
"""An agent without a saved index starts at a random one up to this."""
RESTART_SKIP_MAX: Final = 2**12
"""A restart skips up to this many indexes, to separate agents that start from copies of a disk."""
UNSAVED_SKIP_MAX: Final = 2**24
RESERVED_MIN: Final = 2**13
RESERVED_MAX: Final = 2**20
"""Bounds for the number of indexes that are reserved ahead. A restart skips the unused ones."""
SAVED_MAX: Final = 2**40
"""A higher saved index is damaged, or is from 1.3.0, which derived its indexes from the clock."""
ABOVE_ALL_AGENTS: Final = 2**30
"""An index that an agent reaches only after about 70,000 starts or 400 million changes."""


class Reservation(NamedTuple):
    last: int
    """The highest index that this run may use. The next run starts above it."""
    renew_after: int
    """The index after which to reserve more, early enough for the write to finish in time."""


def first_index(saved: int, rng: Random) -> int:
    """Return a run's first index. `saved` is the previous run's `Reservation.last`, or 0."""
    if 0 < saved <= SAVED_MAX:
        return saved + rng.randint(1, RESTART_SKIP_MAX)
    return rng.randint(1, NEW_FIRST_MAX)


def unsaved_first_index(first: int, rng: Random) -> int:
    """Return the index to use instead of `first` if its reservation could not be saved.

    The next run may start from the same saved index, and only chance keeps the two apart.
    """
    return first + rng.randint(1, UNSAVED_SKIP_MAX)


def reservation_at(index: int, *, first: int) -> Reservation:
    """Return the reservation for a run that began at `first` and has reached `index`.

    It is as large as the range that the run has used. A busy agent thus rarely writes to disk, and
    a short run wastes few indexes.
    """
    count = min(max(index - first, RESERVED_MIN), RESERVED_MAX)
    return Reservation(last=index + count, renew_after=index + count // 2)
