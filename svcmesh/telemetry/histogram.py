"""Histograms with logarithmic buckets, which estimate quantiles in bounded memory."""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Sequence
from math import nan
from typing import Final

_BOUNDS: Final = (0.0, *(0.001 * 1.1**step for step in range(243)))
"""Inclusive upper bounds of the buckets, 10% apart. In milliseconds, they reach about 3 hours."""

Histogram = Counter[float]
"""The number of values in each bucket, by its upper bound."""


def add_values(histogram: Histogram, values: Sequence[float]) -> None:
    """Count `values` in `histogram`. Values above the highest bucket are counted in that bucket."""
    # Every request adds values, and sorting them is faster than finding the bucket of each.
    ordered, start = sorted(values), 0
    while start < len(ordered):
        bucket = bisect_left(_BOUNDS, ordered[start], hi=len(_BOUNDS) - 1)
        end = max(start + 1, bisect_right(ordered, _BOUNDS[bucket], start))
        histogram[_BOUNDS[bucket]] += end - start
        start = end


def quantile(histogram: Histogram, share: float) -> float:
    """Return the upper bound of the bucket that holds the `share` quantile, or NaN if empty."""
    remaining = share * histogram.total()
    for bound in sorted(histogram):
        remaining -= histogram[bound]
        if remaining <= 0:
            return bound
    return nan
