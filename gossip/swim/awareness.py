"""The local health score (Lifeguard's "local health multiplier"; 8.2).

A member that misses acks or nacks, or has to refute a suspicion, assumes that it may be slow itself
and gives probed members more time. Callers decide how much each event changes the score.
"""


class Awareness:
    """The health score: 0 is healthy, `score_max` the worst.

    Invariant: 0 <= score <= score_max.
    """

    __slots__ = ("_score_max", "score")

    def __init__(self, score_bound: int) -> None:
        """Start healthy; the score stays below `score_bound`."""
        assert score_bound >= 1
        self.score = 0
        self._score_max = score_bound - 1

    def apply(self, delta: int) -> None:
        """Add `delta` to the health score, clamped to the valid range."""
        if delta < 0 and not self.score:
            return  # the common case: a healthy member's probe succeeded
        self.score = min(max(self.score + delta, 0), self._score_max)

    def scaled_s(self, interval_s: float) -> float:
        """Return `interval_s` multiplied by the health score plus one."""
        return interval_s * (self.score + 1)


def stall_delta(stalled_s: float, *, probe_interval_s: float) -> int:
    """Return the health score penalty for a stall of the local process."""
    return 1 + int(stalled_s / probe_interval_s)


def failed_probe_delta(*, nacks_expected: int, nacks_received: int) -> int:
    """Return the health score penalty for a failed probe (8.2).

    A nack from a relay proves that the local network works, so only missing nacks are penalized.
    """
    if nacks_expected == 0:
        return 1
    return max(nacks_expected - nacks_received, 0)
