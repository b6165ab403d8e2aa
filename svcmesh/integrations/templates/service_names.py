"""Parses the service names that templates use: `TAG.SERVICE@DATACENTER`, and DNS names."""

import re
from typing import Final, NamedTuple

_DNS_NAME: Final = re.compile(r"(.+)\.service(?:\.([^.]+))?\.consul\.?")


class ServiceName(NamedTuple):
    service: str
    tag: str = ""
    datacenter: str = ""
    """Empty for the agent's datacenter."""


def interpretations(text: str, tag: str = "", datacenter: str = "") -> list[ServiceName]:
    """Return what `text` can mean, starting with the most literal interpretation.

    There can be several, because names and tags may contain `.` and `@`. If `tag` or
    `datacenter` is given, `text` is not searched for one.
    """
    found = [ServiceName(text, tag, datacenter)]
    parts = _DNS_NAME.fullmatch(text) or re.fullmatch(r"(.+)@([\w-]+)", text)
    if parts and not (datacenter and parts[2]):
        text, datacenter = parts[1], parts[2] or datacenter
        found.append(ServiceName(text, tag, datacenter))
    if not tag:
        dots = (at for at in range(1, len(text) - 1) if text[at] == ".")
        found += (ServiceName(text[at + 1 :], text[:at], datacenter) for at in dots)
    return found
