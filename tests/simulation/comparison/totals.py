"""Sums the scores of all schedules, and finds losses that are too small to show in one of them."""

from math import comb
from typing import NamedTuple

from tests.simulation.comparison.costs import COSTS

CHANCE_MAX = 0.005
"""A loss is consistent if timing alone would cause it less often than this."""
COST_SHARE_MIN = 0.05
"""A smaller change of a cost is ignored, or one more byte in each ping would be a loss."""


class Total(NamedTuple):
    """One kind of wrong answer or cost: its sums, and in how many schedules it rose and fell."""

    kind: str
    old_sum: int
    new_sum: int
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
        return f"{self.kind}={self.old_sum}->{self.new_sum} ({counts}){flag}"


def total_of(kind, pairs):
    """Return the `Total` of one kind. `pairs` has an old and a new score for each schedule."""
    factor = 1 + COST_SHARE_MIN if kind in COSTS else 1
    return Total(
        kind,
        old_sum=sum(old[kind] for old, _ in pairs),
        new_sum=sum(new[kind] for _, new in pairs),
        worse_count=sum(new[kind] > old[kind] * factor for old, new in pairs),
        better_count=sum(new[kind] * factor < old[kind] for old, new in pairs),
    )
