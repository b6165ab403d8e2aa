"""Sums the scores of all schedules, and finds losses that are too small to show in one of them."""

from math import comb
from typing import NamedTuple

CHANCE_MAX = 0.005
"""A loss is consistent if timing alone would cause it less often than this."""


class Total(NamedTuple):
    """One kind of wrong answer: its sums, and in how many schedules it rose and fell."""

    kind: str
    old_s: int
    new_s: int
    worse_count: int
    better_count: int

    @property
    def is_consistent_loss(self):
        """Whether a sign test finds too many worse schedules.

        The sums are not used, because one schedule with a large change would decide the result.
        """
        changed = self.worse_count + self.better_count
        outcomes = sum(comb(changed, count) for count in range(self.worse_count, changed + 1))
        return outcomes / 2**changed < CHANCE_MAX

    def __str__(self):
        counts = f"worse in {self.worse_count}, better in {self.better_count}"
        flag = ": a consistent loss" if self.is_consistent_loss else ""
        return f"{self.kind}={self.old_s}->{self.new_s} ({counts}){flag}"


def total_of(kind, pairs):
    """Return the `Total` of one kind. `pairs` has an old and a new score for each schedule."""
    return Total(
        kind,
        old_s=sum(old[kind] for old, _ in pairs),
        new_s=sum(new[kind] for _, new in pairs),
        worse_count=sum(new[kind] > old[kind] for old, new in pairs),
        better_count=sum(new[kind] < old[kind] for old, new in pairs),
    )
