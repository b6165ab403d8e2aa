"""Tells this host from others by its address."""

from ipaddress import ip_address


def is_loopback(host: str) -> bool:
    """Return whether a connection to `host` stays on this host, as one to 0.0.0.0 also does."""
    try:
        address = ip_address(host)
    except ValueError:
        return host in ("localhost", "")
    return address.is_loopback or address.is_unspecified
