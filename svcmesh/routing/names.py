"""The names of routing policies and their targets: `[TAG.]SERVICE[.service.DATACENTER]`."""

from msgspec import Struct

from dnsserver.names import KEYWORDS
from svcmesh.catalog.records import ROUTING_LABEL, ROUTING_NAME_LETTERS_MAX
from svcmesh.lib.loop.bounded_dict import bounded_cache


class Target(Struct, frozen=True):
    """A service, or its instances with one tag. All fields are lowercase."""

    service: str
    tag: str | None = None
    datacenter: str = ""
    """Empty for the local datacenter."""

    @property
    def name(self) -> str:
        local = self.service if self.tag is None else f"{self.tag}.{self.service}"
        return f"{local}.service.{self.datacenter}" if self.datacenter else local


@bounded_cache(4096)
def split_name(name: str) -> Target:
    """Split a policy or target name into its parts, without validating them."""
    labels, datacenter = name.lower().split("."), ""
    if len(labels) > 2 and labels[-2] == "service":
        labels, datacenter = labels[:-2], labels[-1]
    return Target(labels[-1], ".".join(labels[:-1]) or None, datacenter)


def is_valid_name(name: str) -> bool:
    """Return whether `name` is a well-formed target.

    Names such as `web.query` and `web.service.dc1.consul` are rejected. They would be valid as a
    tag and a service, but are almost certainly meant as DNS names.
    """
    labels = name.split(".")
    if len(name) > ROUTING_NAME_LETTERS_MAX or not all(map(ROUTING_LABEL.fullmatch, labels)):
        return False
    target = split_name(name)
    if target.tag is None:
        return True
    is_keyword = not target.datacenter and target.service.encode() in KEYWORDS
    return not is_keyword and "service" not in target.tag.split(".")[1:]
