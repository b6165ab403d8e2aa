"""When caches of remote results stop waiting for a datacenter and serve a stale result."""

from typing import Final

RESPONSE_S: Final = 0.5
"""The time allowed for a remote server to compute and send a response."""
SERVFAIL_AFTER_S: Final = 4.0
"""How long a DNS query without a stale result waits. Resolvers usually give up after 5 seconds."""


def stale_after_s(round_trip_s: float) -> float:
    """Return how long to wait for a response if a stale result could be served instead.

    This is much shorter than the request's timeout, because DNS resolvers and HTTP clients may give
    up before that. The second round trip allows for jitter or one retransmission.
    """
    return RESPONSE_S + 2 * round_trip_s
