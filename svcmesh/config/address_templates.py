"""Address templates: the subset of go-sockaddr's language that configuration files use.

Examples are `{{ GetInterfaceIP "eth0" }}` and `{{ GetAllInterfaces | include "name" "^eth" | attr
"address" }}`. A template is a pipeline: a source of interface addresses, then stages that filter,
sort and format them. `GetPreferredIP`, which `svcmesh init` writes, is not part of go-sockaddr.
"""

import ipaddress
import re
from collections.abc import Callable, Sequence
from typing import Final

from svcmesh.config.interfaces import InterfaceAddress
from svcmesh.errors import ConfigError

Addresses = list[InterfaceAddress]
HostAddresses = Callable[[], Addresses]
"""Returns the host's addresses. Called only if the text contains a template."""

_TEMPLATE: Final = re.compile(r"\{\{-?(.*?)-?\}\}", re.DOTALL)
_WORD: Final = re.compile(r'\s*(?:"((?:\\.|[^"\\])*)"|`([^`]*)`|(\|)|([^\s|"`]+))')

_PRIVATE: Final = {
    "1918": ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"),
    "4193": ("fc00::/7",),
    "6598": ("100.64.0.0/10",),
}
"""Private networks by RFC number. RFC 6890 is handled separately, as all non-public addresses."""


class _TemplateError(Exception):
    """An address template is invalid or uses an unsupported function."""


def expand(text: str, host_addresses: HostAddresses, *, at: str) -> str:
    """Replace the go-sockaddr templates in `text` with this host's addresses.

    Raises:
        ConfigError: A template is invalid or unsupported. The message names the setting `at`.
    """
    if "{{" not in text:
        return text
    addresses: Addresses | None = None

    def evaluate(match: re.Match[str]) -> str:
        nonlocal addresses
        if addresses is None:
            addresses = host_addresses()
        return _evaluate(match[1], addresses)

    try:
        return _TEMPLATE.sub(evaluate, text)
    except _TemplateError as error:
        raise ConfigError(f"{at}: unable to parse address template {text}: {error}") from None


def _evaluate(expression: str, addresses: Addresses) -> str:
    first, *stages = _pipeline(expression)
    value = _source(first, addresses)
    for stage in stages:
        if isinstance(value, str):
            raise _TemplateError("no stage can follow a stage that returns a string")
        value = _stage(stage, value)
    if not isinstance(value, str):
        raise _TemplateError('must end with `attr "address"` or `join "address" " "`')
    return value


def _pipeline(expression: str) -> list[list[str]]:
    stages: list[list[str]] = [[]]
    pos, text = 0, expression.strip()
    while pos < len(text):
        word = _WORD.match(text, pos)
        if word is None:
            raise _TemplateError(f"cannot parse {text[pos:]!r}")
        pos = word.end()
        quoted, raw, bar, plain = word.groups()
        if bar:
            stages.append([])
        else:
            given = quoted if quoted is not None else raw if raw is not None else plain
            stages[-1].append(re.sub(r"\\(.)", r"\1", given) if quoted is not None else given)
    if not all(stages):
        raise _TemplateError("empty pipeline stage")
    return stages


def _source(words: Sequence[str], addresses: Addresses) -> Addresses | str:
    name, *arguments = words
    private = _ordered([address for address in addresses if _is_up(address) and address.is_private])
    public = _ordered(
        [address for address in addresses if _is_up(address) and address.ip.is_global]
    )
    match name, arguments:
        case "GetAllInterfaces", []:
            return addresses
        case "GetDefaultInterfaces", []:
            return [address for address in addresses if address.is_default]
        case "GetPrivateInterfaces", []:
            return private
        case "GetPublicInterfaces", []:
            return public
        case "GetPrivateIP" | "GetPrivateIPs", []:
            found = private
        case "GetPublicIP" | "GetPublicIPs", []:
            found = public
        case "GetInterfaceIP" | "GetInterfaceIPs", [interface]:
            found = _ordered(_interface_addresses(addresses, interface))
        case "GetPreferredIP", [preferred, interface]:
            found = _preferred(addresses, preferred, interface)
        case _:
            raise _TemplateError(f"unsupported function or arguments: {' '.join(words)}")
    return " ".join(str(address.ip) for address in (found if name.endswith("s") else found[:1]))


def _stage(words: Sequence[str], addresses: Addresses) -> Addresses | str:
    match list(words):
        case ["include", selector, wanted]:
            return [address for address in addresses if _matches(address, selector, wanted)]
        case ["exclude", selector, wanted]:
            return [address for address in addresses if not _matches(address, selector, wanted)]
        case ["sort", keys]:
            found = addresses
            for key in reversed(keys.split(",")):
                found = _sorted_by(found, key.strip())
            return found
        case ["limit", count] if count.isdecimal():
            return addresses[: int(count)]
        case ["offset", count] if count.isdecimal():
            return addresses[int(count) :]
        case ["unique", selector]:
            return list(
                {_attribute(address, selector): address for address in reversed(addresses)}.values()
            )[::-1]
        case ["attr", selector]:
            return "".join(_attribute(address, selector) for address in addresses[:1])
        case ["join", selector, separator]:
            return separator.join(_attribute(address, selector) for address in addresses)
        case _:
            raise _TemplateError(f"unsupported function or arguments: {' '.join(words)}")


def _matches(address: InterfaceAddress, selector: str, wanted: str) -> bool:
    try:
        match selector.lower():
            case "name":
                return re.search(wanted, address.name) is not None
            case "address":
                return re.search(wanted, str(address.ip)) is not None
            case "flag" | "flags":
                return all(_has_flag(address, flag.strip().lower()) for flag in wanted.split("|"))
            case "network":
                network = ipaddress.ip_network(wanted, strict=False)
                return address.ip.version == network.version and address.ip in network
            case "rfc":
                return _is_in_rfc_network(address, wanted)
            case "size":
                return address.network.prefixlen == int(wanted.removeprefix("/"))
            case "type":
                return wanted.lower() in ("ip", f"ipv{address.ip.version}")
            case _:
                raise _TemplateError(f"unsupported selector {selector!r}")
    except (ValueError, re.error) as error:
        raise _TemplateError(f"{selector} {wanted!r}: {error}") from None


def _has_flag(address: InterfaceAddress, flag: str) -> bool:
    match flag:
        case "forwardable":
            return address.is_forwardable
        case "global unicast":
            return not (
                address.ip.is_multicast or address.ip.is_link_local or address.ip.is_loopback
            )
        case "link-local unicast":
            return address.ip.is_link_local
        case "loopback":
            return address.ip.is_loopback
        case _:
            return flag in address.flags


def _is_in_rfc_network(address: InterfaceAddress, number: str) -> bool:
    if number == "6890":
        return not address.ip.is_global
    if number not in _PRIVATE:
        raise _TemplateError(f"unsupported RFC number {number}")
    networks = [ipaddress.ip_network(text) for text in _PRIVATE[number]]
    return any(
        address.ip in network for network in networks if network.version == address.ip.version
    )


def _sorted_by(addresses: Addresses, key: str) -> Addresses:
    descending = key.startswith("-")
    name = key.lstrip("+-")
    keys: dict[str, Callable[[InterfaceAddress], object]] = {
        "address": lambda address: (address.ip.version, int(address.ip)),
        "default": lambda address: not address.is_default,
        "name": lambda address: address.name,
        "network": lambda address: (address.network.version, int(address.network.network_address)),
        "private": lambda address: not address.is_private,
        "size": lambda address: address.network.num_addresses,
        "type": lambda address: address.ip.version,
    }
    if name not in keys:
        raise _TemplateError(f"unsupported sort key {name!r}")
    return sorted(addresses, key=keys[name], reverse=descending)  # type: ignore[arg-type]  # comparable with its like


def _attribute(address: InterfaceAddress, selector: str) -> str:
    match selector.lower():
        case "address":
            return str(address.ip)
        case "name":
            return address.name
        case "network":
            return str(address.network)
        case "size":
            return str(address.network.num_addresses)
        case "type":
            return f"IPv{address.ip.version}"
        case _:
            raise _TemplateError(f"unsupported address attribute {selector!r}")


def _interface_addresses(addresses: Addresses, name: str) -> Addresses:
    return [address for address in addresses if address.name == name and address.is_forwardable]


def _preferred(addresses: Addresses, text: str, interface: str) -> Addresses:
    """Return the address in `text` if the host has it, or else its successors, best first.

    A successor is on `interface`, and of the same kind: IPv4 or IPv6, private or public. An address
    without a network (/32) is usually a floating one, so it succeeds only another such address.
    """
    try:
        wanted = ipaddress.ip_interface(text)
    except ValueError:
        raise _TemplateError(f"expected an address such as 10.0.0.7/24, not {text!r}") from None
    if kept := [address for address in addresses if address.ip == wanted.ip]:
        return kept
    successors = [
        address
        for address in _interface_addresses(addresses, interface)
        if (address.ip.version, address.ip.is_global) == (wanted.version, wanted.ip.is_global)
        and (address.network.num_addresses > 1 or wanted.network.num_addresses == 1)
    ]
    return sorted(successors, key=lambda address: address.network != wanted.network)


def _is_up(address: InterfaceAddress) -> bool:
    return "up" in address.flags


def _ordered(addresses: Addresses) -> Addresses:
    """Sort addresses by preference: default route interface, then IPv4, then smaller network."""
    return sorted(
        addresses,
        key=lambda address: (
            not address.is_default,
            address.ip.version,
            address.network.num_addresses,
        ),
    )
