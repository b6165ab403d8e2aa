"""Splits long operations into short steps, so that the event loop can run in between.

A generator yields after each step, which takes a fraction of a millisecond, and returns its result.
The state may change between steps, but the result still reflects a single point in time.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from heapq import merge
from itertools import islice
from typing import Final

type Steps[T] = Generator[None, None, T]

SORTED_PER_STEP: Final = 2000
MERGED_PER_STEP: Final = 500
FILTERED_PER_STEP: Final = 100


def run_to_completion[T](steps: Steps[T]) -> T:
    """Run all steps without pausing, and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            found: T = end.value
            return found


def sort_in_steps(texts: Iterable[str]) -> Steps[list[str]]:
    """Sort strings incrementally."""
    ahead, runs = iter(texts), list[list[str]]()
    while run := sorted(islice(ahead, SORTED_PER_STEP)):
        runs.append(run)
        yield
    merged, found = merge(*runs), list[str]()
    while part := list(islice(merged, MERGED_PER_STEP)):
        found += part
        yield
    return found


def filter_in_steps[T](rows: Sequence[T], keep: Callable[[T], bool]) -> Steps[list[T]]:
    """Return the rows that `keep` accepts, incrementally."""
    found: list[T] = []
    for start in range(0, len(rows), FILTERED_PER_STEP):
        found += filter(keep, rows[start : start + FILTERED_PER_STEP])
        yield
    return found
