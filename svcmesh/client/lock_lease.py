"""Tracks how long a session and its locks are guaranteed to be valid. No I/O.

The servers expire a session no earlier than `ttl_s` after its last renewal. They process a renewal
after the client sends it, so a lease measured from the send time always expires first:

| event                         | valid until                     | next renewal        |
|-------------------------------|---------------------------------|---------------------|
| created or renewed, sent at t | `t + ttl_s * (1 - CLOCK_DRIFT)` | `t + ttl_s / 3`     |
| renewal sent at t             | unchanged                       | `t + ttl_s / 6`     |
| renewal failed                | unchanged                       | exponential backoff |
"""

from dataclasses import dataclass
from random import Random
from typing import Final

from svcmesh.client import arguments
from svcmesh.client.watches import retry_pause_s

CLOCK_DRIFT: Final = 0.05
"""Fraction by which the client's clock may run slower than the servers' clocks."""

TTL_S_MIN, TTL_S_MAX = 10.0, 86_400.0
"""The range of session TTLs that the servers accept."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LockConfig:
    """Session and release settings for a lock or semaphore."""

    ttl_s: float = 15.0
    """Session TTL: how long the lock outlives a holder that stops renewing it."""
    lock_delay_s: float = 15.0
    """How long the lock cannot be acquired after it is lost rather than released.

    This gives the previous holder's in-flight operations time to finish.
    """
    name: str = ""
    """Session name, shown in session listings. If empty, it is derived from the key."""
    monitor_retries: int | None = None
    """How many consecutive failures to read the lock's key are tolerated before the lock is
    considered lost. None keeps retrying until the TTL expires.
    """
    removes_key: bool = False
    """Delete the key after releasing the lock, unless another client holds it."""

    def __post_init__(self) -> None:
        arguments.check_fields(
            self,
            ttl_s=arguments.seconds,
            lock_delay_s=arguments.seconds,
            name=arguments.optional_text,
            removes_key=arguments.boolean,
        )
        if self.monitor_retries is not None:
            arguments.check_fields(self, monitor_retries=arguments.integer)
        if not TTL_S_MIN <= self.ttl_s <= TTL_S_MAX:
            raise ValueError(f"ttl_s must be between {TTL_S_MIN:g} and {TTL_S_MAX:g}")
        if not 0 <= self.lock_delay_s <= 60:
            raise ValueError("lock_delay_s must be between 0 and 60")


class LeaseState:
    """Tracks when a session must be renewed and until when it is certain to be valid.

    Times are seconds on the client's clock. `sent_at` is when a create or renew request was sent.
    """

    def __init__(self, ttl_s: float, *, sent_at: float, rng: Random) -> None:
        self._ttl_s, self._rng = ttl_s, rng
        self._failures = 0
        self.reliable_until = self.renew_at = sent_at
        self.renewed_at = sent_at
        """When the latest successful request was sent."""
        self.handle_renewed(sent_at=sent_at)

    def handle_sent(self, *, now: float) -> None:
        """Schedule another renewal in case the one that was just sent gets no response."""
        self.renew_at = now + self._ttl_s / 6

    def handle_renewed(self, *, sent_at: float) -> None:
        """Extend the lease after a successful renewal whose request was sent at `sent_at`."""
        self._failures = 0
        self.renewed_at = max(self.renewed_at, sent_at)
        self.reliable_until = self.renewed_at + self._ttl_s * (1 - CLOCK_DRIFT)
        self.renew_at = self.renewed_at + self._ttl_s / 3

    def handle_failure(self, *, now: float) -> None:
        """Schedule a retry after a failed renewal, without extending the lease."""
        self._failures += 1
        self.renew_at = now + retry_pause_s(
            self._failures, least_s=self._ttl_s / 60, most_s=self._ttl_s / 6, rng=self._rng
        )
