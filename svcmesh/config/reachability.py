"""Finds advertised addresses at which other hosts cannot reach the agent.

The agent starts anyway, so these are warnings.
"""

import re
from collections.abc import Iterable, Iterator
from ipaddress import ip_address
from typing import Final

from svcmesh.config.address_templates import HostAddresses, expand_each
from svcmesh.config.advice import ConfigWarning
from svcmesh.config.interfaces import InterfaceAddress
from svcmesh.config.settings.agent import AgentConfig

_CHOOSING_FUNCTION: Final = re.compile(r"GetPrivate|GetPreferredIP")
"""Matches the template functions whose address svcmesh chose, at startup or in `svcmesh init`."""

LISTENER_PATHS: Final = (
    "client_addr",
    *(f"addresses.{name}" for name in ("dns", "http", "https", "grpc", "grpc_tls")),
)


def reachable_addresses(addresses: Iterable[InterfaceAddress]) -> list[InterfaceAddress]:
    """Return those of a host's `addresses` that other hosts may be able to reach."""
    return [
        one
        for one in addresses
        if one.is_forwardable and "up" in one.flags and not one.is_local_bridge
    ]


def describe_addresses(addresses: Iterable[InterfaceAddress]) -> str:
    return ", ".join(f"{address.ip} ({address.name})" for address in addresses)


def address_warnings(config: AgentConfig, host_addresses: HostAddresses) -> list[ConfigWarning]:
    """Return the warnings about the LAN, WAN and client addresses.

    `host_addresses` is called only if an address was chosen automatically.
    """
    warnings = (_automatic_address_warning(config, host_addresses), _wan_rpc_warning(config))
    return [*filter(None, warnings), *_listener_warnings(config, host_addresses)]


def _listener_warnings(
    config: AgentConfig, host_addresses: HostAddresses
) -> Iterator[ConfigWarning]:
    """Warn about each template without a listener, as for a bridge that Docker creates late."""
    for path, bound in _bound_by_setting(config).items():
        text = str(config.values.get(path, ""))
        for template, found in expand_each(text, host_addresses, at=path).items():
            if not found:
                yield ConfigWarning(
                    f"{path}: {template} finds no address on this host, so it adds no listener",
                    "Remove it, or restart the agent once the interface has an address",
                )
            elif bound.isdisjoint(found):
                yield ConfigWarning(
                    f"{path}: {template} now finds {found[0]}, on which the agent does not listen",
                    "Restart the agent",
                )


def _bound_by_setting(config: AgentConfig) -> dict[str, set[str]]:
    """Return the addresses of the enabled client listeners, by the setting that they come from."""
    ports = config.ports
    listeners = (
        ("addresses.dns", config.dns_addrs, ports.dns),
        ("addresses.http", config.http_addrs, ports.http),
        ("addresses.http", config.http_addrs, ports.eureka),
        ("addresses.https", config.https_addrs, ports.https),
        ("addresses.grpc", config.grpc_addrs, ports.grpc),
        ("addresses.grpc_tls", config.grpc_tls_addrs, ports.grpc_tls),
    )
    bound: dict[str, set[str]] = {}
    for path, addresses, port in listeners:
        if port > 0:
            setting = path if config.values.get(path) else "client_addr"
            bound.setdefault(setting, set()).update(addresses)
    return bound


def _automatic_address_warning(
    config: AgentConfig, host_addresses: HostAddresses
) -> ConfigWarning | None:
    path = "advertise_addr" if config.values.get("advertise_addr") else "bind_addr"
    is_detected = path == "bind_addr" and ip_address(config.bind_addr).is_unspecified
    if not (is_detected or _CHOOSING_FUNCTION.search(str(config.values[path]))):
        return None
    addresses = host_addresses()
    own = next((one for one in addresses if str(one.ip) == config.advertise_addr), None)
    others = reachable_addresses(addresses)
    if own is None or not others or not (own.is_local_bridge or own.ip.is_loopback):
        return None
    place = f"the local bridge {own.name}" if own.is_local_bridge else "the loopback interface"
    return ConfigWarning(
        f"the automatically chosen address {own.ip} is on {place}, which other hosts cannot "
        f"reach; this host also has {describe_addresses(others)}",
        f"Set {path} to the address that other agents should use, and restart the agent",
    )


def _wan_rpc_warning(config: AgentConfig) -> ConfigWarning | None:
    """Warn if other datacenters are sent to an address that has WAN gossip but no RPC listener."""
    address = config.advertise_addr_wan
    is_wan_member = config.server and config.ports.serf_wan > 0
    is_served = ip_address(config.bind_addr).is_unspecified or address == config.bind_addr
    if not is_wan_member or is_served or address != config.serf_wan_addr:
        return None
    wildcard = "::" if ":" in address else "0.0.0.0"  # noqa: S104 -- not bound
    return ConfigWarning(
        f"other datacenters send requests to port {config.ports.server} of the serf_wan address "
        f"{address}, but that port is open only on bind_addr {config.bind_addr}",
        f"Set bind_addr to {wildcard} and advertise_addr to {config.advertise_addr}",
    )
