"""Chooses the DNS domain in which the web UI and the command line show names."""

from typing import Final

DEFAULT_DOMAIN: Final = "svcmesh."
CONSUL_DOMAIN: Final = "consul."


def display_domain(domain: str, alt_domain: str) -> str:
    """Return the domain to show for an agent's `domain` and `alt_domain`, without a final dot.

    The manual uses Consul's domain, so it is preferred unless the operator has set `domain`.
    """
    served = [f"{name.lower().rstrip('.')}." for name in (domain, alt_domain)]
    return (CONSUL_DOMAIN if served == [DEFAULT_DOMAIN, CONSUL_DOMAIN] else domain).rstrip(".")
