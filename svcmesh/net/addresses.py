"""Rules for IP addresses that the agent and the CLI share."""

from ipaddress import ip_address


def is_ip_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def reachable_host(host: str) -> str:
    """Return the address at which this host reaches its own listener on `host`."""
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)  # noqa: S104 -- not bound
