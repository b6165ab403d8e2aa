"""Arithmetic on periods of time."""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import accumulate

Span = tuple[float, float]
"""A start and an end, in Unix time. The end is infinite while the span lasts."""


def union(spans: Iterable[Span]) -> list[Span]:
    """Return the times that any of `spans` covers, in order."""
    merged: list[Span] = []
    for start, end in sorted(spans):
        if merged and start <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(merged[-1][1], end)
        else:
            merged.append((start, end))
    return merged


def covers(merged: Sequence[Span], at_utc: float) -> bool:
    """Return whether a time is after the start of a span of a `union`, and not after its end."""
    position = bisect_left(merged, at_utc, key=lambda span: span[1])
    return position < len(merged) and merged[position][0] < at_utc


def without(spans: Iterable[Span], holes: Iterable[Span]) -> list[Span]:
    """Return the parts of `spans` that are in none of `holes`, in order."""
    found, gaps = list[Span](), union(holes)
    for start, end in union(spans):
        rest = start
        for gap_start, gap_end in gaps:
            if gap_start < end and gap_end > rest:
                found.append((rest, gap_start))
                rest = gap_end
        found.append((rest, end))
    return [(start, end) for start, end in found if start < end]


def most_at_once(spans: Iterable[Span]) -> int:
    edges = sorted(edge for start, end in spans for edge in ((start, 1), (end, -1)))
    return max(accumulate(step for _, step in edges), default=0)
