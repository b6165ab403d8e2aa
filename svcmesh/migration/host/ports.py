"""Checks whether the ports that the agent needs are free or still held by the Consul agent."""

import errno
import socket
from collections.abc import Sequence

from msgspec import Struct

from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import http_listeners
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.http.listeners import TcpAddress


class PortError(SvcmeshError):
    """A port cannot be bound for a reason other than being in use."""


class Port(Struct, frozen=True):
    """A TCP or UDP port on one address."""

    host: str
    number: int
    is_udp: bool = False


def needed_ports(config: AgentConfig) -> tuple[Port, ...]:
    """Return the ports that the agent needs, starting with gossip, which Consul always binds."""
    ports = config.ports
    both = [(config.serf_lan_addr, ports.serf_lan)]
    if ports.dns > 0:
        both += [(host, ports.dns) for host in config.dns_addrs]
    found = [Port(host, number, is_udp) for host, number in both for is_udp in (False, True)]
    if config.server:
        found.append(Port(config.bind_addr, ports.server))
    found += [
        Port(listener.host, listener.port)
        for listener in http_listeners(config)
        if isinstance(listener, TcpAddress)
    ]
    return tuple(dict.fromkeys(found))


def are_free(ports: Sequence[Port]) -> bool:
    """Return whether all ports are free. Takes about 10 µs if the first one is in use.

    Raises:
        PortError: A port cannot be bound for a reason other than being in use.
    """
    return all(map(_is_free, ports))


def check_ports(ports: Sequence[Port]) -> None:
    """Verify that this process could bind each port once it is free.

    Raises:
        PortError: It could not, for example because the host does not have the address.
    """
    for port in ports:
        _is_free(port)


def _is_free(port: Port) -> bool:
    family = socket.AF_INET6 if ":" in port.host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM if port.is_udp else socket.SOCK_STREAM) as probe:
        if not port.is_udp:
            # Ignore connections in TIME_WAIT, as a real listener does.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family is socket.AF_INET6:
            probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        try:
            probe.bind((port.host, port.number))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return False
            where = join_host_port(port.host, port.number)
            raise PortError(f"cannot listen on {where}: {error.strerror}") from error
    return True
