"""Selects the listening sockets that are kept across restarts: those that applications use.

Other agents retry gossip and RPCs elsewhere, so these ports close with the process.
"""

from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import (
    eureka_listeners,
    grpc_listeners,
    http_listeners,
    unix_socket_settings,
)
from svcmesh.dns.sockets import dns_socket_names
from svcmesh.lib.system import IS_WINDOWS
from svcmesh.net.http.listeners import listener_names


def kept_socket_names(config: AgentConfig) -> list[str]:
    if IS_WINDOWS:
        return []  # It has neither systemd nor `exec`.
    names = dns_socket_names(config)
    for listeners in (http_listeners, grpc_listeners, eureka_listeners):
        names += listener_names(listeners(config), unix_socket_settings(config))
    return names
