"""Parses the service names that templates use: `TAG.SERVICE@DATACENTER`, and DNS names."""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from dnsserver import names
from dnsserver.wire.records import A
from svcmesh.lib.domains import CONSUL_DOMAIN, DEFAULT_DOMAIN, escape_labels, unescape


class ServiceName(NamedTuple):
    service: str
    tag: str = ""
    datacenter: str = ""
    """Empty for the agent's datacenter."""
    port: str = ""
    """The name of a port. Empty for the default port."""


class Interpretations(NamedTuple):
    """The possible meanings of a name, which is ambiguous if it contains `.` or `@`."""

    names: list[ServiceName]
    """The most literal interpretation comes first."""
    problem: str = ""
    """Why a template cannot serve the name, if it is a DNS name and none of `names` exists."""


def interpret(text: str, tag: str, datacenter: str, domains: Iterable[str]) -> Interpretations:
    """Return the possible meanings of `text`. `domains` are in lowercase, with a final dot.

    If `tag` or `datacenter` is given, `text` is not searched for one. Only a name with a domain is
    a DNS name, because `go.micro.service.cart` is the name of a service.
    """
    literal = ServiceName(text, tag, datacenter)
    labels = _labels_before_domain(text, domains)
    if labels is None:
        if datacenter or not (parts := re.fullmatch(r"(.+)@([\w-]+)", text)):
            return Interpretations([*_with_tags(literal)])
        return Interpretations([literal, *_with_tags(ServiceName(parts[1], tag, parts[2]))])
    name = names.parse_name(labels, A)
    if not isinstance(name, names.ServiceName) or name.service.startswith(names.CONNECT):
        problem = "templates read only the DNS names of services, such as web.service.consul"
    elif name.datacenter and datacenter.lower() not in ("", name.datacenter):
        problem = f'its datacenter differs from dc="{datacenter}"'
    else:
        service = unescape(".".join(filter(None, (name.tag, name.service))))
        found = ServiceName(service, tag, name.datacenter or datacenter, name.port or "")
        return Interpretations([literal, *_with_tags(found)])
    return Interpretations([*_with_tags(literal)], problem)


def _labels_before_domain(text: str, domains: Iterable[str]) -> list[bytes] | None:
    """Return the lowercase labels of a name in a domain, or None for any other name.

    The default domains always count, so that a template works with every agent.
    """
    name = f"{text.lower().removesuffix('.')}."
    for domain in sorted({*domains, CONSUL_DOMAIN, DEFAULT_DOMAIN}, key=len, reverse=True):
        if name.endswith(f".{domain}"):
            return escape_labels(name.removesuffix(f".{domain}"))
    return None


def _with_tags(name: ServiceName) -> Iterator[ServiceName]:
    """Yield `name`, and then each way to read the start of its service as a tag."""
    yield name
    text = name.service
    for at in () if name.tag else range(1, len(text) - 1):
        if text[at] == ".":
            yield name._replace(service=text[at + 1 :], tag=text[:at])
