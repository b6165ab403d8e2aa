"""A token bucket for work that is sent in batches. It reads no clock."""

from msgspec import Struct


class SendBudget(Struct):
    """A token bucket that limits the rate of batches.

    A batch may spend more tokens than the bucket holds. The next batch then waits longer.
    """

    rate_per_s: float
    burst: float
    tokens: float
    updated_at: float

    @classmethod
    def full(cls, rate_per_s: float, burst: float, *, now: float) -> SendBudget:
        """Return a bucket that starts with `burst` tokens."""
        return cls(rate_per_s, burst, burst, now)

    def spend(self, tokens: int, *, now: float) -> None:
        self._refill(now)
        self.tokens -= tokens

    def free_at(self, *, now: float) -> float:
        """Return the earliest monotonic time at which the next batch can be sent."""
        self._refill(now)
        return now + max(0.0, 1.0 - self.tokens) / self.rate_per_s

    def _refill(self, now: float) -> None:
        earned = (now - self.updated_at) * self.rate_per_s
        self.tokens = min(self.burst, self.tokens + earned)
        self.updated_at = now
