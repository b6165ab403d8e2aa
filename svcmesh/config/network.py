"""Parses and validates bind addresses, advertise addresses and ports."""

import ipaddress
from collections.abc import Callable, Mapping, Sequence
from itertools import combinations
from typing import Final

from svcmesh.config.interfaces import InterfaceAddress
from svcmesh.config.settings.listeners import IpNetwork, Ports
from svcmesh.errors import ConfigError
from svcmesh.lib.golang.formats import PORT_MAX, error_list, join_host_port

UNIX: Final = "unix://"
"""Prefix that marks an address as a Unix socket path."""
DNS_PORT: Final = 53

_ANY: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 -- compared with, not bound
_ALWAYS_ON: Final = frozenset({"serf_lan", "server"})


def parse_listen_addresses(text: str, *, at: str, allows_unix: bool) -> tuple[str, ...]:
    """Parse space-separated IP addresses, with or without square brackets.

    `unix://` paths are accepted only if `allows_unix` is true.

    Raises:
        ConfigError: An address is invalid. The message names the setting `at`.
    """
    addresses = []
    for word in text.split():
        if word.startswith(UNIX):
            if not allows_unix:
                raise ConfigError(f"{at}: cannot be a Unix socket: {word}")
            if not word.removeprefix(UNIX).startswith("/"):
                raise ConfigError(f"{at}: Unix socket path must be absolute: {word}")
            addresses.append(word)
            continue
        try:
            ip = ipaddress.ip_address(word.removeprefix("[").removesuffix("]"))
        except ValueError:
            raise ConfigError(f"{at}: invalid ip address: {word}") from None
        addresses.append(str(ip))
    return tuple(addresses)


def parse_networks(texts: Sequence[str], *, at: str) -> tuple[IpNetwork, ...]:
    """Parse CIDR networks such as `10.0.0.0/8`.

    Raises:
        ConfigError: A network is invalid. The message names the setting `at`.
    """
    networks = []
    for text in texts:
        try:
            if "/" not in text:
                raise ValueError
            networks.append(ipaddress.ip_network(text, strict=False))
        except ValueError:
            raise ConfigError(error_list([f"{at}: invalid cidr: {text}"])) from None
    return tuple(networks)


def parse_recursor(text: str, *, at: str) -> tuple[str, int]:
    """Parse a DNS recursor as `IP`, `IP:port`, `[IPv6]` or `[IPv6]:port` (default port 53).

    Raises:
        ConfigError: The address is malformed, or is `0.0.0.0` or `::`.
    """
    host, colon, port = text.strip().rpartition(":")
    if not colon or "]" in port or (":" in host and not host.endswith("]")):
        host, port = text.strip(), str(DNS_PORT)
    try:
        ip = ipaddress.ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        raise ConfigError(f"{at}: invalid ip address: {text}") from None
    if ip.is_unspecified:
        raise ConfigError("DNS recursor address cannot be 0.0.0.0, :: or [::]")
    if not port.isascii() or not port.isdigit() or not 0 < int(port) <= PORT_MAX:
        raise ConfigError(f"{at}: invalid port: {text}")
    return str(ip), int(port)


def choose_advertise_address(
    given: str, bind_addr: str, host_addresses: Callable[[], list[InterfaceAddress]]
) -> str:
    """Return the advertise address: `given`, else `bind_addr`, else one detected on the host.

    Detection applies to a wildcard `bind_addr`. For `::`, it looks for the only public IPv6
    address. Otherwise it looks for the only private IPv4 address, or uses loopback if the host has
    no other IPv4 address. Unusable and expiring addresses count only if there are no others.

    Raises:
        ConfigError: `given` is a wildcard, or detection finds no address or several.
    """
    if given in _ANY:
        raise ConfigError("Advertise address cannot be 0.0.0.0, :: or [::]")
    if given:
        return given
    if bind_addr not in _ANY:
        return bind_addr
    if bind_addr == "::":
        found = [
            address
            for address in host_addresses()
            if address.ip.version == 6 and address.ip.is_global
        ]
        kind, family = "public", "IPv6"
    else:
        addresses = [address for address in host_addresses() if address.ip.version == 4]
        found = [address for address in addresses if address.is_private]
        if all(address.ip.is_loopback for address in addresses):
            # As in Consul, a host with only loopback runs as a single-node cluster.
            found = addresses
        kind, family = "private", "IPv4"
    found = [address for address in found if address.is_usable] or found
    found = [address for address in found if not address.is_expiring] or found
    if len(found) == 1:
        return str(found[0].ip)
    text = f"Multiple {kind} {family} addresses" if found else f"No {kind} {family} address"
    listed = f" Found: {', '.join(str(address.ip) for address in found)}" if found else ""
    raise ConfigError(f"{text} found. Please configure one with 'bind' and/or 'advertise'.{listed}")


def tagged_addresses(tag: str, address: str) -> dict[str, str]:
    """Return `address` under both `tag` and `<tag>_ipv4` or `<tag>_ipv6`, for the catalog."""
    return {tag: address, f"{tag}_{'ipv6' if ':' in address else 'ipv4'}": address}


def choose_wan_addresses(
    bind: str, advertise: str, *, bind_addr: str, advertise_addr: str
) -> tuple[str, str]:
    """Return the bind and advertise addresses for WAN gossip.

    `bind` defaults to the LAN's `bind_addr`. `advertise` defaults to `bind` if that is set and not
    a wildcard, and otherwise to the LAN's `advertise_addr`.

    Raises:
        ConfigError: `advertise` is `0.0.0.0` or `::`.
    """
    if advertise in _ANY:
        raise ConfigError("Advertise WAN address cannot be 0.0.0.0, :: or [::]")
    wan_bind = bind or bind_addr
    if advertise:
        return wan_bind, advertise
    return wan_bind, advertise_addr if not bind or wan_bind in _ANY else wan_bind


def resolve_ports(given: Mapping[str, int]) -> Ports:
    """Validate port numbers. An optional port that is 0 or negative becomes -1 (disabled).

    Raises:
        ConfigError: A port is out of range, or the sidecar port range is reversed.
    """
    problems = [
        f"ports.{name}: invalid port: {port}"
        for name, port in given.items()
        if port > PORT_MAX or (port <= 0 and name in _ALWAYS_ON)
    ]
    if problems:
        raise ConfigError(error_list(problems))
    ports = Ports(**{name: port if port > 0 else -1 for name, port in given.items()})
    if ports.sidecar_max_port < ports.sidecar_min_port:
        # Consul's error text.
        text = "sidecar_min_port must be less than sidecar_max_port. To disable, set both to zero."
        raise ConfigError(text)
    return ports


Listener = tuple[str, Sequence[str], int]
"""A listener's name, addresses and port. The port is negative if the listener is disabled."""


def check_listeners(
    client: Sequence[Listener], *, advertised: Sequence[Listener], bound: Sequence[Listener]
) -> None:
    """Check that no two listeners share a TCP address and port, or a Unix socket.

    Args:
        client: The listeners for clients, such as DNS and HTTP.
        advertised: The RPC and gossip addresses that this agent advertises.
        bound: The RPC and gossip addresses that this agent listens on.

    Raises:
        ConfigError: Two listeners collide. The message names both.
    """
    _check_distinct([*client, *advertised])
    _check_wildcards([*client, *bound])


def _check_distinct(listeners: Sequence[Listener]) -> None:
    taken: dict[tuple[str, int], str] = {}
    for name, addresses, port in listeners:
        for address in addresses if port >= 0 else ():
            is_unix = address.startswith(UNIX)
            place = (address, 0 if is_unix else port)
            if other := taken.get(place):
                where = address if is_unix else join_host_port(address, port)
                raise ConfigError(f"{name} address {where} already configured for {other}")
            taken[place] = name


def _check_wildcards(listeners: Sequence[Listener]) -> None:
    """Reject a wildcard address that covers another address with the same port."""
    sockets = [
        (name, address, port, _wildcard_versions(address, addresses))
        for name, addresses, port in listeners
        for address in addresses
        if port > 0 and not address.startswith(UNIX)
    ]
    for first, second in combinations(sockets, 2):
        name, address, port, covered = second
        other_name, other_address, other_port, other_covered = first
        if port == other_port and (
            _ip_version(address) in other_covered or _ip_version(other_address) in covered
        ):
            raise ConfigError(
                f"{name} address {join_host_port(address, port)} overlaps {other_name} address "
                f"{join_host_port(other_address, port)}: use different ports or specific addresses"
            )


def _wildcard_versions(address: str, listener_addresses: Sequence[str]) -> set[int]:
    """Return the IP versions (4, 6) that `address` covers, or none if it is not a wildcard.

    `::` covers both, unless `listener_addresses` includes an IPv4 address.
    """
    if address not in _ANY:
        return set()
    has_ipv4 = any(":" not in other for other in listener_addresses)
    return {_ip_version(address)} if has_ipv4 else {4, 6}


def _ip_version(address: str) -> int:
    return 6 if ":" in address else 4
