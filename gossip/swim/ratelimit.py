"""A token bucket rate limiter (14.3).

It limits how much traffic a spoofed source address can make this member send to a third party.
"""


class TokenBucket:
    """A rate limiter: `rate_per_s` on average, up to `burst` at once. `now` is monotonic."""

    __slots__ = ("_at", "_burst", "_rate_per_s", "_tokens")

    def __init__(self, *, rate_per_s: float, burst: float, now: float) -> None:
        self._rate_per_s, self._burst = rate_per_s, burst
        self._tokens, self._at = burst, now

    def try_acquire(self, count: int = 1, *, now: float) -> bool:
        """Consume `count` tokens. Return False, and consume none, if fewer are available."""
        self._tokens = min(self._burst, self._tokens + (now - self._at) * self._rate_per_s)
        self._at = now
        if self._tokens < count:
            return False
        self._tokens -= count
        return True
