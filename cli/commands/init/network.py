"""Chooses the agent's addresses, and checks that it will be able to listen on them."""

import socket
from contextlib import suppress
from errno import EADDRINUSE
from ipaddress import ip_address

from svcmesh.config import AgentConfig, load_config
from svcmesh.config.address_templates import private_interfaces
from svcmesh.config.interfaces import InterfaceAddress, first_stable, host_addresses
from svcmesh.config.network import UNIX
from svcmesh.config.reachability import describe_addresses, reachable_addresses
from svcmesh.lib.golang.formats import join_host_port, os_reason

from ...errors import CommandError
from ...output import echo
from .options import Options


def default_bind(options: Options) -> str:
    """Return the `bind_addr` to use without `-bind`, or "" to keep the agent's default.

    The result is a template that gives the chosen address for as long as the host has it, and then
    its interface's new address.

    Raises:
        CommandError: Other hosts can reach none of this host's private addresses.
    """
    if options.advertise:
        return "::" if ":" in options.advertise else ""
    addresses = host_addresses()
    chosen = _source_address(*options.servers[0]) if options.join else ""
    chosen = chosen or _private_address(addresses)
    for one in addresses:
        # If a server is reached through a local bridge, a fixed address shows that it is intended.
        if str(one.ip) == chosen and not (options.join and one.is_local_bridge):
            # The source address of a connection is a temporary one, if the host has any.
            [best] = first_stable([one, *(other for other in addresses if other.name == one.name)])
            return f"{{{{ GetPreferredIP `{best.ip}/{best.network.prefixlen}` `{one.name}` }}}}"
    return chosen


def _private_address(addresses: list[InterfaceAddress]) -> str:
    """Return the best private address, or "" on a host that has only loopback addresses."""
    reachable = reachable_addresses(addresses)
    found = private_interfaces(reachable or addresses)
    private = [*dict.fromkeys(str(one.ip) for one in (*first_stable(found), *found))]
    if reachable and not private:
        raise CommandError(
            "This host has no private address that other hosts can reach. Nothing was changed. "
            "Repeat the command with -bind and one of its addresses: "
            + describe_addresses(reachable)
        )
    chosen, *others = private or [""]
    if others:
        echo(
            f"Using the address {chosen}. This host also has {', '.join(others)}. To choose "
            "one, use -bind, or edit bind_addr in svcmesh.hcl afterwards."
        )
    return chosen


def is_former_address(bind: str) -> bool:
    """Return whether a stored `bind_addr` is a specific address that this host no longer has."""
    address = ip_address(bind)
    return not address.is_unspecified and all(one.ip != address for one in host_addresses())


def _source_address(host: str, port: int) -> str:
    """Return the non-loopback address from which this host reaches `host`, or "" if unknown."""
    with suppress(OSError):
        family, kind, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as sock:
            # This only selects a route. No packet is sent.
            sock.connect(address)
            source = ip_address(sock.getsockname()[0])
            if not (source.is_loopback or source.is_link_local):
                return str(source)
    return ""


def check_addresses(options: Options) -> AgentConfig:
    """Return a configuration with the resolved addresses, if all of the agent's ports are free.

    Raises:
        ConfigError: An address is invalid, or none can be chosen.
        CommandError: An address is not this host's, or a port is in use.
    """
    flags = {
        "data-dir": str(options.data_dir),
        "server": options.is_server,
        **options.address_flags,
    }
    config = load_config(flags, [])
    check_listeners(config)
    return config


def check_listeners(config: AgentConfig) -> None:
    """Raise `CommandError` if the agent could not listen for gossip, RPC, HTTP or DNS."""
    ports, tcp, udp = config.ports, socket.SOCK_STREAM, socket.SOCK_DGRAM
    listeners = [("-bind", config.bind_addr, ports.serf_lan, kind) for kind in (tcp, udp)]
    if config.server:
        listeners += [("-bind", config.bind_addr, ports.serf_wan, kind) for kind in (tcp, udp)]
        listeners.append(("-bind", config.bind_addr, ports.server, tcp))
    listeners += [("-client", one, ports.http, tcp) for one in config.http_addrs]
    listeners += [("-client", one, ports.dns, k) for one in config.dns_addrs for k in (tcp, udp)]
    for flag, address, port, kind in listeners:
        if port > 0 and not address.startswith(UNIX):
            _check_listener(flag, address, port, kind)


def _check_listener(flag: str, address: str, port: int, kind: socket.SocketKind) -> None:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind) as sock:
            if kind is socket.SOCK_STREAM:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind((address, port))
    except OSError as error:
        advice = f"Set {flag} to an address of this host."
        if error.errno == EADDRINUSE:
            advice = "Stop the agent or other program that uses the port, and try again."
        where = join_host_port(address, port)
        raise CommandError(f"Cannot listen on {where}: {os_reason(error)}. {advice}") from None
