"""svcmesh: service discovery by gossip, DNS and a Consul-compatible HTTP API.

The core is `catalog` (replication), `services` (registration and health checks), `cluster`
(membership), `dns`, `routing` and `diagnostics`. `agent` connects them, using `config`, `net`
and `lib`. Consul's API needs `api`, `ui`, `queries`, `acl`, `mesh`, `store`, `raft` and
`telemetry`. An agent runs without `client`, `integrations`, `migration`, `simulate` and `testing`.
See docs/internals/architecture.md for each package, and for a tour of the core.
"""

from typing import Final

__version__: Final = "1.8.0"
USER_AGENT: Final = f"svcmesh/{__version__}"
"""Sent with HTTP requests, except by health checks, which imitate Consul's."""

__all__ = ["USER_AGENT", "__version__"]
