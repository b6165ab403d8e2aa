"""svcmesh: service discovery by gossip, DNS and a Consul-compatible HTTP API."""

from typing import Final

__version__: Final = "1.5.0"
USER_AGENT: Final = f"svcmesh/{__version__}"
"""Sent with HTTP requests, except by health checks, which imitate Consul's."""

__all__ = ["USER_AGENT", "__version__"]
