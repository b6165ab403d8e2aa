"""Address templates: the subset of go-sockaddr's language that configuration files use.

Examples are `{{ GetInterfaceIP "eth0" }}` and `{{ GetAllInterfaces | include "name" "^eth" | attr
"address" }}`. A template is a pipeline: a source of interface addresses, then stages that filter,
sort and format them (`address_selectors.py`). `GetPreferredIP`, which `svcmesh init` writes, is not
part of go-sockaddr.

As in Consul, `GetPrivateIP` prefers the default route's interface, then IPv4, then the largest
network, and `GetInterfaceIP` takes a regular expression. On Linux, templates and automatic
detection prefer a stable IPv6 address to a temporary or deprecated one (`interfaces.py`). Detection
ignores an address on `lo`, such as a load balancer's, if the host has another. If one of several
templates in `client_addr` finds nothing, the agent starts without that listener.
"""

import ipaddress
import re
from collections.abc import Callable, Sequence
from typing import Final

from svcmesh.config.address_selectors import (
    Addresses,
    TemplateError,
    attribute,
    exclude,
    has_main_route,
    include,
    sort,
    unique,
)
from svcmesh.config.interfaces import first_stable
from svcmesh.errors import ConfigError

HostAddresses = Callable[[], Addresses]
"""Returns the host's addresses. Called only if the text contains a template."""

_TEMPLATE: Final = re.compile(r"\{\{-?((?:(?!\{\{).)*?)-?\}\}", re.DOTALL)
_WORD: Final = re.compile(r'\s*(?:"((?:\\.|[^"\\])*)"|`([^`]*)`|(\|)|([^\s|"`]+))')


def is_template(value: object) -> bool:
    """Return whether a setting's value is a string with a template in it."""
    return isinstance(value, str) and "{{" in value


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
    except TemplateError as error:
        raise ConfigError(f"{at}: unable to parse address template {text}: {error}") from None


def expand_each(text: str, host_addresses: HostAddresses, *, at: str) -> dict[str, list[str]]:
    """Return the addresses that each template in `text` finds; see `expand`."""
    templates = (match[0] for match in _TEMPLATE.finditer(text))
    return {one: expand(one, host_addresses, at=at).split() for one in templates}


def _evaluate(expression: str, addresses: Addresses) -> str:
    first, *stages = _pipeline(expression)
    value = _source(first, addresses)
    for stage in stages:
        if isinstance(value, str):
            raise TemplateError("no stage can follow a stage that returns a string")
        value = _stage(stage, value)
    if not isinstance(value, str):
        raise TemplateError('must end with `attr "address"` or `join "address" " "`')
    return value


def _pipeline(expression: str) -> list[list[str]]:
    stages: list[list[str]] = [[]]
    pos, text = 0, expression.strip()
    while pos < len(text):
        word = _WORD.match(text, pos)
        if word is None:
            raise TemplateError(f"cannot parse {text[pos:]!r}")
        pos = word.end()
        quoted, raw, bar, plain = word.groups()
        if bar:
            stages.append([])
        else:
            given = quoted if quoted is not None else raw if raw is not None else plain
            stages[-1].append(re.sub(r"\\(.)", r"\1", given) if quoted is not None else given)
    if not all(stages):
        raise TemplateError("empty pipeline stage")
    return stages


def _source(words: Sequence[str], addresses: Addresses) -> Addresses | str:
    name, *arguments = words
    match name, arguments:
        case "GetAllInterfaces", []:
            return addresses
        case "GetDefaultInterfaces", []:
            return [address for address in addresses if has_main_route(address)]
        case "GetPrivateInterfaces", []:
            return private_interfaces(addresses)
        case "GetPublicInterfaces", []:
            return _best_first(_public(addresses))
        case "GetPrivateIP", []:
            found = private_interfaces(addresses)
        case "GetPublicIP", []:
            found = _best_first(_public(addresses))
        case "GetPrivateIPs", []:
            found = sort(_private(addresses), "type,size")
        case "GetPublicIPs", []:
            found = sort(_public(addresses), "type,size")
        case "GetInterfaceIP", [pattern]:
            found = sort(_forwardable(include(addresses, "name", pattern)), "type,size")
        case "GetInterfaceIPs", [pattern]:
            # Differs from go-sockaddr: a link-local IPv6 address is unusable without its zone.
            named = include(addresses, "name", pattern)
            found = sort(exclude(named, "network", "fe80::/10"), "type,size")
        case "GetPreferredIP", [preferred, interface]:
            found = _preferred(addresses, preferred, interface)
        case _:
            raise TemplateError(f"unsupported function or arguments: {' '.join(words)}")
    chosen = found if name.endswith("s") else first_stable(found)
    return " ".join(str(address.ip) for address in chosen)


def _stage(words: Sequence[str], addresses: Addresses) -> Addresses | str:
    match list(words):
        case ["include", selector, wanted]:
            return include(addresses, selector, wanted)
        case ["exclude", selector, wanted]:
            return exclude(addresses, selector, wanted)
        case ["sort", keys]:
            return sort(addresses, keys)
        case ["limit", "1"]:
            return first_stable(addresses)
        case ["limit", count] if count.isdecimal():
            return addresses[: int(count)]
        case ["offset", count] if count.removeprefix("-").isdecimal():
            return addresses[int(count) :]
        case ["unique", selector]:
            return unique(addresses, selector)
        case ["attr", selector]:
            return "".join(attribute(address, selector) for address in first_stable(addresses))
        case ["join", selector, separator]:
            return separator.join(attribute(address, selector) for address in addresses)
        case _:
            raise TemplateError(f"unsupported function or arguments: {' '.join(words)}")


def private_interfaces(addresses: Addresses) -> Addresses:
    """Return the result of `GetPrivateInterfaces`: the usable private addresses, best first."""
    return _private(_best_first(addresses))


def _best_first(addresses: Addresses) -> Addresses:
    return sort(include(addresses, "flags", "up"), "default,type,size")


def _private(addresses: Addresses) -> Addresses:
    return _forwardable([address for address in addresses if address.is_private])


def _public(addresses: Addresses) -> Addresses:
    return [address for address in addresses if address.ip.is_global]


def _forwardable(addresses: Addresses) -> Addresses:
    return include(addresses, "flags", "forwardable")


def _preferred(addresses: Addresses, text: str, interface: str) -> Addresses:
    """Return the address in `text` if the host has it, and then its successors, best first.

    A successor is on `interface`, and of the same kind: IPv4 or IPv6, private or public. An address
    without a network (/32) is usually a floating one, so it succeeds only another such address.
    """
    try:
        wanted = ipaddress.ip_interface(text)
    except ValueError:
        raise TemplateError(f"expected an address such as 10.0.0.7/24, not {text!r}") from None
    kept = [address for address in addresses if address.ip == wanted.ip]
    successors = [
        address
        for address in addresses
        if address.is_forwardable
        and interface in (address.name, address.label)
        and (address.ip.version, address.ip.is_global) == (wanted.version, wanted.ip.is_global)
        and (address.network.num_addresses > 1 or wanted.network.num_addresses == 1)
    ]
    return kept + sorted(successors, key=lambda address: address.network != wanted.network)
