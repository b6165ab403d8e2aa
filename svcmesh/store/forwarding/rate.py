"""Rate limit for a client agent's RPCs to servers: `limits.rpc_rate`, as in Consul."""

from collections.abc import Callable

from svcmesh.config.settings.listeners import LimitsConfig


class CallRate:
    """A token bucket that allows bursts of `rpc_max_burst` calls and `rpc_rate` per second."""

    def __init__(self, limits: Callable[[], LimitsConfig], *, now: float) -> None:
        """Start with a full bucket. `limits` returns the current settings."""
        self._limits = limits
        self._left, self._at = float(limits().rpc_max_burst), now

    def try_acquire(self, now: float) -> bool:
        """Consume one call from the budget. Return False if the rate limit is exceeded."""
        limits = self._limits()
        if limits.rpc_rate <= 0:
            return True
        gained = (now - self._at) * limits.rpc_rate
        self._left, self._at = min(float(limits.rpc_max_burst), self._left + gained), now
        if self._left < 1.0:
            return False
        self._left -= 1.0
        return True

    def refund(self) -> None:
        """Refund a call that was acquired but not made."""
        self._left += 1.0
