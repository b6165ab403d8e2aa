"""Converts the shares of instances into the small whole weights that load balancers accept."""

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Final

from svcmesh.client.instances import Instance

WEIGHT_MAX: Final = 256
"""The largest weight of a server in HAProxy."""


def shares_of(instances: Sequence[Instance]) -> list[float]:
    """Return each instance's fraction of the traffic.

    A routing target's share is divided among its instances by their own weights, or evenly if all
    are 0. The share of a target without instances goes to the others.
    """
    by_target: defaultdict[object, list[int]] = defaultdict(list)
    for one in instances:
        by_target[one.routing].append(one.weight)
    totals = {target: sum(weights) for target, weights in by_target.items()}
    shares = []
    for one in instances:
        total, count = totals[one.routing], len(by_target[one.routing])
        within_target = one.weight / total if total else 1 / count
        shares.append(within_target * (1.0 if one.routing is None else one.routing.share))
    whole = sum(shares)
    return [share / whole for share in shares]


def whole_weights(shares: Sequence[float]) -> list[int]:
    """Return the smallest weights from 1 to `WEIGHT_MAX` that come closest to `shares`.

    Each possible weight of the largest share is tried, because a smaller one often divides better:
    5% and 95% are exactly 1 and 19.
    """
    counts = Counter(shares)
    if len(counts) <= 1:
        # Most services have equal shares, and the search would dominate the cost of rendering.
        return [1] * len(shares)
    largest = max(counts)

    def scaled(top: int) -> dict[float, int]:
        return {share: max(1, round(top * share / largest)) for share in counts}

    def error(weights: dict[float, int]) -> float:
        total = sum(weights[share] * count for share, count in counts.items())
        misdirected = sum(
            abs(weights[share] / total - share) * count for share, count in counts.items()
        )
        # Rounding errors must not decide between equally good weights.
        return round(misdirected, 9)

    best = min(map(scaled, range(1, WEIGHT_MAX + 1)), key=error)
    return [best[share] for share in shares]
