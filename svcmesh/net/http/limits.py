"""Size limits, timeouts and connection limits of the HTTP server.

Timeouts are checked every `TIMEOUT_CHECK_S`, so they can fire that much later. With more than
`TIMEOUT_CHECK_BATCH` connections, the checks go round-robin and the delay grows.
"""

from collections import Counter
from collections.abc import Callable
from ipaddress import ip_address
from typing import Final

from svcmesh.lib.system import descriptor_limit

HEAD_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of the request line and headers together, the same as in Go's server."""
BODY_BYTES_MAX: Final = 512 * 1024
"""Default maximum size of a buffered request body. Handlers limit streamed bodies themselves."""
CONSUL_RESPONSE_BYTES_MAX: Final = 256 * 1024 * 1024
"""Maximum size of a Consul server's response: twice that of 100,000 instances with checks."""
BODY_AHEAD_BYTES_MAX: Final = 256 * 1024
"""Maximum body bytes buffered before the handler reads them. Beyond this, reading pauses."""
PIPELINED_MAX: Final = 1000
"""Maximum queued requests per connection. Exceeding it closes the connection."""

KEEP_ALIVE_S: Final = 120.0
"""Maximum idle time between two requests."""
HEAD_S: Final = 60.0
"""Maximum time from the first byte of a request to the end of its headers."""
STALL_S: Final = 60.0
"""Maximum time without progress in receiving a request body or sending a response."""
LINGER_S: Final = 1.0
"""Delay before closing while the client is still sending, so that it receives the response."""
SHUTDOWN_S: Final = 2.0
"""How long responses in progress may take to finish when the server closes."""
LAST_REQUEST_S: Final = 0.25
"""How long a draining server waits for a request on a connection that was active recently."""
RECENT_S: Final = 2.0
"""How long after its opening or last use a connection counts as recently active."""
TIMEOUT_CHECK_S: Final = 1.0
TIMEOUT_CHECK_BATCH: Final = 500
"""Connections checked per round. Checking 10,000 every round would use 2% of a core."""

CONNECTIONS_MAX: Final = 16_384
"""Maximum open connections. Also capped at half the descriptor limit, for gossip and DNS."""
CONNECTIONS_PER_CLIENT_MAX: Final = 200
"""Consul's default. Differs from Consul: only the total limit applies to local clients."""
BACKLOG: Final = 4096
"""Maximum established connections that wait in the kernel to be accepted, as during a restart."""


class ConnectionLimiter:
    """Limits the number of open HTTP connections, in total and per client address."""

    def __init__(
        self,
        *,
        total_max: int | None = None,
        per_client_max: Callable[[], int],
    ) -> None:
        """Create the limiter. `total_max` defaults to a value derived from the descriptor limit.

        `per_client_max` is called for each new connection, and returns 0 for no limit. It does not
        apply to loopback and Unix socket clients.
        """
        if total_max is None:
            total_max = min(CONNECTIONS_MAX, max(descriptor_limit() // 2, 1))
        self._total_max, self._per_client_max = total_max, per_client_max
        self.rejections: Counter[str] = Counter()
        """Counts of connection-level rejections, by the limit that was exceeded."""
        self._total = 0
        self._by_client: dict[str, int] = {}

    def try_acquire(self, client: str) -> bool:
        """Count a new connection from `client`. Return False if that would exceed a limit."""
        count = self._by_client.get(client, 0)
        is_local = client == "" or ip_address(client).is_loopback
        client_max = self._per_client_max() or self._total_max
        if self._total >= self._total_max or (count >= client_max and not is_local):
            self.rejections["refused.connections"] += 1
            return False
        self.acquire(client)
        return True

    def acquire(self, client: str) -> None:
        """Count a connection from `client`, even if that exceeds a limit."""
        self._total += 1
        self._by_client[client] = self._by_client.get(client, 0) + 1

    def release(self, client: str) -> None:
        """Stop counting a connection from `client` that has closed."""
        self._total -= 1
        if self._by_client[client] == 1:
            del self._by_client[client]
        else:
            self._by_client[client] -= 1
