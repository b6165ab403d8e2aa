"""The filter, sort and format stages of address templates (`address_templates.py`).

Results match go-sockaddr, which an interop test checks against Consul. If go-sockaddr's rules for
`include` match no address, looser rules are tried, such as an address without its prefix length.
"""

import ipaddress
import re
from collections.abc import Callable, Mapping
from itertools import groupby
from typing import Final

from svcmesh.config.interfaces import InterfaceAddress, IpNetwork

Addresses = list[InterfaceAddress]

_PRIVATE: Final = {
    "1918": "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16",
    "4193": "fc00::/7",
    "6598": "100.64.0.0/10",
}
"""Private networks by RFC number. RFC 6890 is handled separately, as all non-public addresses."""

_RESERVED: Final = (
    "192.0.0.0/24 192.0.2.0/24 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 2001:db8::/32"
)
"""Networks that RFC 6890 lists as not forwardable, but that some sites use as private ones."""

_ADDRESS_FLAGS: Final[Mapping[str, Callable[[InterfaceAddress], bool]]] = {
    "forwardable": lambda one: one.is_forwardable and not _is_in_any(one, _RESERVED),
    "global unicast": lambda one: one.is_forwardable,
    "link-local unicast": lambda one: one.ip.is_link_local,
    "loopback": lambda one: one.ip.is_loopback,
}
"""The flags that describe an address. `loopback` and all other flags describe an interface."""

_SORT_KEYS: Final[Mapping[str, Callable[[InterfaceAddress], tuple[int | str, ...]]]] = {
    "address": lambda one: (one.ip.version, int(one.ip)),
    "default": lambda one: (not has_main_route(one),),
    "name": lambda one: (one.name,),
    "network": lambda one: (one.ip.version, int(one.network.network_address)),
    "private": lambda one: (one.ip.is_global,),
    # The largest network comes first, so a floating /32 address comes last.
    "size": lambda one: (one.network.prefixlen,),
    "type": lambda one: (one.ip.version,),
}


class TemplateError(Exception):
    """An address template is invalid or uses an unsupported function."""


def has_main_route(address: InterfaceAddress) -> bool:
    """Return whether the address's interface has the default route that takes precedence."""
    return address.is_default and not address.is_backup


def include(addresses: Addresses, selector: str, wanted: str) -> Addresses:
    """Return the addresses that match, or if there are none, those that match loosely."""
    return _matching(addresses, selector, wanted) or [
        address for address in addresses if _matches_loosely(address, selector.lower(), wanted)
    ]


def exclude(addresses: Addresses, selector: str, wanted: str) -> Addresses:
    # Differs from go-sockaddr, where `exclude "network" "A|B"` keeps both networks.
    unwanted = _matching(addresses, selector, wanted)
    return [address for address in addresses if address not in unwanted]


def _matching(addresses: Addresses, selector: str, wanted: str) -> Addresses:
    kind = selector.lower()
    # These selectors return the matches of each alternative in turn.
    alternatives = wanted.split("|") if kind in ("network", "rfc", "rfcs") else [wanted]
    try:
        return [one for text in alternatives for one in addresses if _matches(one, kind, text)]
    except (ValueError, re.error) as error:
        raise TemplateError(f"{selector} {wanted!r}: {error}") from None


def _matches(address: InterfaceAddress, selector: str, wanted: str) -> bool:
    network = address.network
    match selector:
        case "name":
            return re.search(wanted, address.name) is not None
        case "address":
            suffix = f"/{network.prefixlen}" if network.num_addresses > 1 else ""
            return re.search(wanted, f"{address.ip}{suffix}") is not None
        case "flag" | "flags":
            return _has_flags(address, [flag.strip() for flag in wanted.lower().split("|")])
        case "network":
            outer = _network(wanted)
            return address.ip in outer and network.prefixlen >= outer.prefixlen
        case "rfc" | "rfcs" if wanted == "6890":
            return not address.ip.is_global
        case "rfc" | "rfcs":
            if wanted not in _PRIVATE:
                raise TemplateError(f"unsupported RFC number {wanted}")
            return _is_in_any(address, _PRIVATE[wanted])
        case "size":
            return network.prefixlen == int(wanted.removeprefix("/"))
        case "type":
            return not {"ip", f"ipv{network.version}"}.isdisjoint(wanted.lower().split("|"))
        case _:
            raise TemplateError(f"unsupported selector {selector!r}")


def _matches_loosely(address: InterfaceAddress, selector: str, wanted: str) -> bool:
    """Match on the label, on the address without its prefix length, or on a reserved network."""
    match selector:
        case "name":
            return bool(address.label and re.search(wanted, address.label))
        case "address":
            return re.search(wanted, str(address.ip)) is not None
        case "flag" | "flags":
            return wanted.lower() == "forwardable" and address.is_forwardable
        case "network":
            return _is_in_any(address, wanted.replace("|", " "))
        case _:
            return False


def _has_flags(address: InterfaceAddress, flags: list[str]) -> bool:
    """Return whether the address has any of `flags`, or its interface has all that apply to it."""
    if any(_ADDRESS_FLAGS[flag](address) for flag in flags if flag in _ADDRESS_FLAGS):
        return True
    wanted = {flag for flag in flags if flag == "loopback" or flag not in _ADDRESS_FLAGS}
    present = {flag.replace("pointopoint", "point-to-point") for flag in address.flags}
    # Differs from go-sockaddr, where every interface matches `down`.
    present.add("up" if "up" in present else "down")
    return bool(wanted) and wanted <= present | address.flags


def _is_in_any(address: InterfaceAddress, networks: str) -> bool:
    return any(address.ip in _network(text) for text in networks.split())


def _network(text: str) -> IpNetwork:
    return ipaddress.ip_network(text, strict=False)


def sort(addresses: Addresses, keys: str) -> Addresses:
    """Sort by comma-separated keys. A key that starts with `-` sorts in descending order."""
    for key in reversed([key.strip() for key in keys.lower().split(",")]):
        if (name := key.lstrip("+-")) not in _SORT_KEYS:
            raise TemplateError(f"unsupported sort key {name!r}")
        addresses = sorted(addresses, key=_SORT_KEYS[name], reverse=key.startswith("-"))
    return addresses


def unique(addresses: Addresses, selector: str) -> Addresses:
    """Return the first of each run of addresses that have the same attribute."""
    return [next(run) for _, run in groupby(addresses, lambda one: attribute(one, selector))]


def attribute(address: InterfaceAddress, selector: str) -> str:
    match selector.lower():
        case "address":
            return str(address.ip)
        case "name":
            return address.name
        case "network":
            return str(address.network.network_address)
        case "size":
            return str(address.network.num_addresses)
        case "type":
            return f"IPv{address.ip.version}"
        case _:
            raise TemplateError(f"unsupported address attribute {selector!r}")
