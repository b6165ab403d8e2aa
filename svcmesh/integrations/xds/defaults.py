"""Overrides of Envoy's defaults that apply to both listeners and clusters. No I/O.

Envoy's defaults protect an edge proxy from the internet. In a sidecar they break traffic that
works without a proxy, so limits and timeouts are left to the applications unless configured.
"""

import re
from typing import Final

from svcmesh.integrations.xds.encoding import Json

NO_TIMEOUT: Final = "0s"
CONNECT_TIMEOUT_MS: Final = 5000
"""As in Consul. A busy service can take several SYN retransmissions to accept a connection."""

KEEPALIVE_IDLE_S: Final = 60
KEEPALIVE_INTERVAL_S: Final = 10
KEEPALIVE_PROBES: Final = 6
"""Without idle timeouts, only TCP keepalive detects a lost peer. It also refreshes NAT entries."""

HEADERS_KB_MAX: Final = 1024
"""As in Go's HTTP server. Envoy allows 60, which large cookies and Kerberos tickets exceed."""
HEADERS_MAX: Final = 1000
"""Envoy allows 100."""

HTTP1_OPTIONS: Final[Json] = {"enable_trailers": True, "allow_custom_methods": True}
HTTP2_OPTIONS: Final[Json] = {
    "max_concurrent_streams": 2**31 - 1,
    # WebSockets over HTTP/2 use extended CONNECT (RFC 8441).
    "allow_connect": True,
}


def stat_name(name: str) -> str:
    """Make `name` usable as a metric label. Envoy adds whatever follows a dot to the metric."""
    return re.sub(r"[^A-Za-z0-9_-]", "_", name)
