"""Response rate limiting (RRL), which mitigates DNS reflection attacks. No I/O.

Responses to queries with a spoofed source address go to the victim, so UDP responses are limited
with one token bucket per network. Limits apply per network because an attacker can vary the low
address bits. Above the limit, one in `slip` responses is sent empty with the TC flag. A real client
then retries over TCP, which cannot be spoofed, and the victim receives no more bytes than the
attacker sent.
"""

from enum import Enum, auto
from ipaddress import IPv6Address
from typing import Final

NETWORKS_MAX: Final = 65536
"""Maximum number of tracked networks, across both generations of the table."""

IPV6_PREFIX_BYTES: Final = 7
"""A /56, the typical allocation to one customer. IPv4 is limited per /24."""


class Verdict(Enum):
    """The rate limiter's decision for one response."""

    SEND = auto()
    SLIP = auto()
    """Send an empty response with the TC flag instead."""
    DROP = auto()


class RateLimiter:
    """Token bucket rate limiter for UDP responses, which listeners can share.

    Each client network gets `per_s` responses per second, with a burst of the same size. One in
    `slip` responses above the limit is sent truncated, and the rest are dropped. If `slip` is 0,
    all are dropped.
    """

    def __init__(self, per_s: int, slip: int) -> None:
        self._per_s, self._slip = per_s, slip
        self._young: dict[str | bytes, list[float]] = {}
        self._old: dict[str | bytes, list[float]] = {}

    def __len__(self) -> int:
        """Return the number of tracked networks."""
        return len(self._young) + len(self._old)

    def decide(self, host: str, *, now: float) -> Verdict:
        """Decide whether to send, truncate or drop a response to the client IP `host`."""
        bucket = self._bucket(_network(host), now)
        tokens, at, limited = bucket
        tokens = min(tokens + (now - at) * self._per_s, float(self._per_s))
        bucket[1] = now
        if tokens >= 1:
            bucket[0] = tokens - 1
            return Verdict.SEND
        bucket[0] = tokens
        if not self._slip:
            return Verdict.DROP
        bucket[2] = limited + 1
        return Verdict.DROP if bucket[2] % self._slip else Verdict.SLIP

    def _bucket(self, network: str | bytes, now: float) -> list[float]:
        """Return a network's mutable bucket: [tokens, last refill time, limited responses]."""
        bucket = self._young.get(network)
        if bucket is None:
            if len(self._young) >= NETWORKS_MAX // 2:
                self._old, self._young = self._young, {}
            bucket = self._old.get(network) or [float(self._per_s), now, 0]
            self._young[network] = bucket
        return bucket


def _network(host: str) -> str | bytes:
    if ":" not in host:
        return host.rpartition(".")[0]
    return IPv6Address(host).packed[:IPV6_PREFIX_BYTES]
