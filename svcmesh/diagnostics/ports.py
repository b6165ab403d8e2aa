"""Finds other processes that are using the ports that the agent needs."""

import os
from collections.abc import Sequence
from typing import Final, NamedTuple

from svcmesh.config import AgentConfig

_ANY_ADDRESS: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 -- only compared


class PortUse(NamedTuple):
    purpose: str
    hosts: Sequence[str]
    flag: str
    """The flag that changes `hosts`."""

    def conflicts_with(self, host: str) -> bool:
        return host in self.hosts or not _ANY_ADDRESS.isdisjoint((host, *self.hosts))


def port_uses(config: AgentConfig) -> dict[int, PortUse]:
    """Return the ports that the agent listens on, by number."""
    ports = config.ports
    uses = {
        ports.dns: PortUse("DNS", config.dns_addrs, "-client"),
        ports.http: PortUse("HTTP", config.http_addrs, "-client"),
        ports.https: PortUse("HTTPS", config.https_addrs, "-client"),
        ports.grpc: PortUse("gRPC", config.grpc_addrs, "-client"),
        ports.grpc_tls: PortUse("gRPC with TLS", config.grpc_tls_addrs, "-client"),
        ports.serf_lan: PortUse("gossip", [config.serf_lan_addr], "-bind"),
    }
    if config.server:
        uses[ports.serf_wan] = PortUse("WAN gossip", [config.serf_wan_addr], "-bind")
        uses[ports.server] = PortUse("server RPC", [config.bind_addr], "-bind")
    return {port: use for port, use in uses.items() if port > 0}


def port_conflicts(config: AgentConfig) -> list[str]:
    """Return a message for each port that keeps the agent from starting, and then the remedy."""
    uses = port_uses(config)
    taken = taken_ports(uses)
    flags = " and ".join(sorted({uses[port].flag for port in taken}))
    remedy = f"to run another agent on this host, give it its own address with {flags}"
    return [*taken.values(), remedy] if taken else []


def taken_ports(ports: dict[int, PortUse]) -> dict[int, str]:
    """Return a message for each of `ports` that a different process uses, in port order."""
    # Imported lazily: an agent that starts successfully does not need it.
    import psutil

    try:
        connections = psutil.net_connections("inet")
    except psutil.AccessDenied, OSError:
        return {}  # macOS shows them only to root, and Linux needs /proc.
    found: dict[int, str] = {}
    for connection in connections:
        is_bound = connection.status in (psutil.CONN_LISTEN, psutil.CONN_NONE)
        port = connection.laddr.port if connection.laddr else 0
        if not is_bound or port not in ports or connection.pid == os.getpid():
            continue
        if connection.laddr and not ports[port].conflicts_with(connection.laddr.ip):
            continue
        holder = "another user's process"
        if connection.pid is not None:
            try:
                holder = f"{psutil.Process(connection.pid).name()} (process {connection.pid})"
            except psutil.Error:
                holder = f"process {connection.pid}"
        found[port] = f"port {port} ({ports[port].purpose}) is taken by {holder}"
    return dict(sorted(found.items()))
