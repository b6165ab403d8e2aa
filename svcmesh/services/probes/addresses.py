"""Parses the `host:port` targets of checks as Go's `net` package does, with its error text."""

import re
import socket
from ipaddress import ip_address
from typing import Final

from svcmesh.lib.redaction import redact_url
from svcmesh.services.probes.errors import ProbeError

_DOTTED: Final = re.compile(r"[0-9]{1,3}(\.[0-9]{1,3}){3}")
_NOT_IN_HOST_NAMES: Final = re.compile(r"[\x00-\x20/\\@?#${}<>\[\]]|\.\.|^\.")


def parse_address(address: str, network: str = "tcp") -> tuple[str, int]:
    """Split `host:port` or `[host]:port`. The port may be a service name such as `https`.

    Raises:
        ProbeError: The address is malformed.
    """
    host, colon, port = address.rpartition(":")
    if not colon or not port or port.endswith("]"):
        raise ProbeError(f"dial {network}: address {address}: missing port in address")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ProbeError(f"dial {network}: address {address}: too many colons in address")
    if not re.fullmatch(r"\+?[0-9]+", port):
        try:
            return host, socket.getservbyname(port.lower())
        except OSError, ValueError:
            raise ProbeError(f"dial {network}: lookup {network}/{port}: unknown port") from None
    digits = port.lstrip("+0") or "0"
    if len(digits) > 5 or int(digits) > 65535:
        raise ProbeError(f"dial {network}: address {port}: invalid port")
    return host, int(digits)


def literal_addresses(host: str) -> list[str]:
    """Return the IP addresses to connect to for a host that needs no lookup, or else []."""
    if _DOTTED.fullmatch(host):
        # Leading zeros are decimal in Consul, but octal in the C library.
        host = ".".join(str(int(number)) for number in host.split("."))
    try:
        address = ip_address(host)
    except ValueError:
        return []
    # As in Go, `[::]` also reaches a server that listens only on IPv4.
    return [host, "0.0.0.0"] if address.version == 6 and address.is_unspecified else [host]  # noqa: S104


def target_problem(field: str, target: str) -> str:
    """Return why the `host:port` in a check's `field` can never be reached, or ""."""
    has_service = field == "GRPC" and "://" not in target
    reason = address_problem(target.partition("/")[0] if has_service else target)
    return reason and f'{field} "{redact_url(target)}": {reason}'


def address_problem(address: str) -> str:
    """Return why no connection to `address` can succeed, or "" if one might."""
    if "://" in address:
        return "expected host:port, without a scheme"
    try:
        host, port = parse_address(address)
    except ProbeError as error:
        return f"expected host:port ({str(error).rpartition(': ')[2]})"
    if port == 0:
        return "the port is 0"
    is_invalid = _NOT_IN_HOST_NAMES.search(host) or ":" in host or _DOTTED.fullmatch(host)
    if is_invalid and not literal_addresses(host):
        return "the host is neither an IP address nor a host name"
    return ""
