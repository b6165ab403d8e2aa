"""Tests of this host's addresses and ports. They bind a socket briefly and send nothing."""

import errno
import socket
from ipaddress import ip_address

from svcmesh.lib.system import allow_rebinding


def is_port_in_use(host: str, port: int) -> bool:
    """Return whether a process listens on a TCP port. `host` is an IP address or a wildcard."""
    return _bind_error(host, port) == errno.EADDRINUSE


def is_local_address(host: str) -> bool:
    """Return whether `host` is an IP address of this machine. False for wildcards and names."""
    try:
        return not ip_address(host).is_unspecified and not _bind_error(host, 0)
    except ValueError:
        return False


def _bind_error(host: str, port: int) -> int | None:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            # Connections in TIME_WAIT do not keep a server from listening.
            allow_rebinding(probe)
            probe.bind((host, port))
    except OSError as error:
        return error.errno
    return None
