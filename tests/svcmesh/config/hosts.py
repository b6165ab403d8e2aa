"""Fake network interfaces."""

import ipaddress

from msgspec.structs import replace

from svcmesh.config.interfaces import InterfaceAddress


def on_interface(
    name: str, address: str, *flags: str, is_default: bool = False
) -> InterfaceAddress:
    """Return an `InterfaceAddress` for a CIDR address on an interface that is up."""
    interface = ipaddress.ip_interface(address)
    return InterfaceAddress(
        name, interface.ip, interface.network, frozenset({"up", *flags}), is_default
    )


LOOPBACK = on_interface("lo", "127.0.0.1/8", "loopback")
PUBLIC = on_interface("eth0", "11.0.0.5/24", is_default=True)
PUBLIC_IPV6 = on_interface("eth0", "2f00:1::5/64", is_default=True)
PRIVATE = on_interface("eth1", "10.0.0.5/24")
DOCKER = replace(on_interface("docker0", "172.17.0.1/16"), is_local_bridge=True)
