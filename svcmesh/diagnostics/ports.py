"""Who has the ports that an agent on this host needs."""

import os
from collections.abc import Mapping

from svcmesh.config.settings.listeners import Ports


def port_uses(ports: Ports) -> dict[int, str]:
    """What an agent with these settings listens on, and what for."""
    uses = {
        ports.dns: "DNS",
        ports.http: "HTTP",
        ports.https: "HTTPS",
        ports.serf_lan: "gossip",
        ports.serf_wan: "gossip between data centers",
        ports.server: "calls to servers",
    }
    return {port: use for port, use in uses.items() if port > 0}


def taken_ports(ports: Mapping[int, str]) -> list[str]:
    """Which of `ports` other programs of this host have, and which; by number, with their use."""
    # Imported here: an agent that starts well needs it not.
    import psutil

    found: dict[int, str] = {}
    for connection in psutil.net_connections("inet"):
        is_bound = connection.status in (psutil.CONN_LISTEN, psutil.CONN_NONE)
        port = connection.laddr.port if connection.laddr else 0
        if not is_bound or port not in ports or connection.pid == os.getpid():
            continue
        holder = "a program of another user"
        if connection.pid is not None:
            try:
                holder = f"{psutil.Process(connection.pid).name()} (process {connection.pid})"
            except psutil.Error:
                holder = f"process {connection.pid}"
        found[port] = f"port {port} ({ports[port]}) is taken by {holder}"
    return [found[port] for port in sorted(found)]
