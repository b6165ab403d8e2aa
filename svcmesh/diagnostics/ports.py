"""Finds other processes that are using the ports that the agent needs."""

import os
from collections.abc import Mapping

from svcmesh.config.settings.listeners import Ports


def port_uses(ports: Ports) -> dict[int, str]:
    """Return the purpose of each enabled port, by port number."""
    uses = {
        ports.dns: "DNS",
        ports.http: "HTTP",
        ports.https: "HTTPS",
        ports.serf_lan: "gossip",
        ports.serf_wan: "WAN gossip",
        ports.server: "server RPC",
    }
    return {port: use for port, use in uses.items() if port > 0}


def taken_ports(ports: Mapping[int, str]) -> list[str]:
    """Return a message for each of `ports` that a different process uses, in port order."""
    # Imported lazily: an agent that starts successfully does not need it.
    import psutil

    try:
        connections = psutil.net_connections("inet")
    except (psutil.AccessDenied, OSError):
        return []  # macOS shows them only to root, and Linux needs /proc.
    found: dict[int, str] = {}
    for connection in connections:
        is_bound = connection.status in (psutil.CONN_LISTEN, psutil.CONN_NONE)
        port = connection.laddr.port if connection.laddr else 0
        if not is_bound or port not in ports or connection.pid == os.getpid():
            continue
        holder = "another user's process"
        if connection.pid is not None:
            try:
                holder = f"{psutil.Process(connection.pid).name()} (process {connection.pid})"
            except psutil.Error:
                holder = f"process {connection.pid}"
        found[port] = f"port {port} ({ports[port]}) is taken by {holder}"
    return [found[port] for port in sorted(found)]
