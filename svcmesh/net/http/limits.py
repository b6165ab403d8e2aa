"""Every bound of the HTTP server: what a client may send, how long it may take, how many may come.

Times are looked at every `LOOK_S`, so they may last that much longer; and longer still with more
connections than `LOOKED_AT_MAX`, which are looked at in turn.
"""

import resource
from collections import Counter
from collections.abc import Callable
from ipaddress import ip_address
from typing import Final

HEAD_BYTES_MAX: Final = 1024 * 1024
"""Request line and header fields together, as Go's server takes them."""
BODY_BYTES_MAX: Final = 512 * 1024
"""Of a body that is taken whole, unless its endpoint has another bound. One that is taken piece by
piece is bounded by who takes it."""
BODY_AHEAD_BYTES_MAX: Final = 256 * 1024
"""Of a body that nobody has asked for yet; the client waits then."""
PIPELINED_MAX: Final = 1000
"""Requests of one connection that wait for the one before them; at one more it is closed."""

KEEP_ALIVE_S: Final = 120.0
"""Between two requests."""
HEAD_S: Final = 60.0
"""From the first byte of a request to the end of its head."""
STALL_S: Final = 60.0
"""Without a byte of a body that is waited for, or without one that the client reads."""
LINGER_S: Final = 1.0
"""For the rest of a request that has its answer already: to hang up sooner would lose that."""
SHUTDOWN_S: Final = 1.0
"""For the answers that are under way when the server closes."""
LOOK_S: Final = 1.0
LOOKED_AT_MAX: Final = 500
"""Connections at a time: ten thousand that wait would take an agent a fiftieth of a core."""

CONNECTIONS_MAX: Final = 16_384
"""At most, and at most half of the process's file descriptors: gossip and DNS need some too."""
CONNECTIONS_PER_CLIENT_MAX: Final = 200
"""Consul's default. Differs from Consul: processes of this host are bounded together only."""
BACKLOG: Final = 512
"""Connections that the kernel has made and we have not taken."""


class ConnectionBounds:
    """Counts open connections, in all and by client."""

    def __init__(
        self,
        *,
        total_max: int | None = None,
        per_client_max: Callable[[], int] = lambda: CONNECTIONS_PER_CLIENT_MAX,
    ) -> None:
        """`per_client_max` is asked at every connection; 0 is no bound."""
        if total_max is None:
            descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
            total_max = min(CONNECTIONS_MAX, max(descriptors // 2, 1))
        self._total_max, self._per_client_max = total_max, per_client_max
        self.refused: Counter[str] = Counter()
        """What was no request yet when it was refused, by what there was too much of."""
        self._total = 0
        self._by_client: dict[str, int] = {}

    def take(self, client: str) -> bool:
        """Count a new connection; False when there are too many already."""
        count = self._by_client.get(client, 0)
        is_local = client == "" or ip_address(client).is_loopback
        most = self._per_client_max() or self._total_max
        if self._total >= self._total_max or (count >= most and not is_local):
            self.refused["refused.connections"] += 1
            return False
        self._total += 1
        self._by_client[client] = count + 1
        return True

    def give_back(self, client: str) -> None:
        """A connection that was taken has ended."""
        self._total -= 1
        if self._by_client[client] == 1:
            del self._by_client[client]
        else:
            self._by_client[client] -= 1
