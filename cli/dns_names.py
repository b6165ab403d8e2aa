"""Parses the DNS names that commands accept in place of a service or node name."""

from typing import Final

from dnsserver import DnsConfig
from dnsserver.labels import encode_name, split_labels
from dnsserver.names import CONNECT, Name, NodeName, ServiceName, parse_name
from dnsserver.records import A
from dnsserver.zones import Zones
from svcmesh.lib.domains import CONSUL_DOMAIN, DEFAULT_DOMAIN

from .client import Client, HttpStatusError, Json
from .errors import CommandError

_DEFAULT_DOMAINS: Final = {"DNSDomain": DEFAULT_DOMAIN, "DNSAltDomain": CONSUL_DOMAIN}


def parse_dns_name(name: str, type_: int, settings: Json) -> Name | None:
    """Parse `name` as the agent does. Return None if it is outside the agent's domains.

    `settings` is the agent's `DebugConfig`.
    """
    zones = Zones(DnsConfig(domain=settings["DNSDomain"], alt_domain=settings["DNSAltDomain"]))
    labels = split_labels((encode_name(name) or b"\0").lower())
    zone = zones.find(labels)
    return None if zone is None else parse_name(labels[: -len(zone.labels)], type_)


def parse_local_name(client: Client, name: str) -> ServiceName | NodeName | None:
    """Parse a name such as `web.service.consul` or `n1.node.consul`. Return None for any other.

    Look for `name` itself first, because the name of a service or node can contain dots.

    Raises:
        CommandError: The name is in another datacenter.
        ApiError: The agent did not respond.
    """
    if name.count(".") < 2:
        return None
    try:
        settings = client.get("/v1/agent/self")["DebugConfig"]
    except HttpStatusError:  # The token may lack agent:read.
        settings = _DEFAULT_DOMAINS
    parsed = parse_dns_name(name, A, settings)
    is_mesh_name = isinstance(parsed, ServiceName) and parsed.service.startswith(CONNECT)
    if is_mesh_name or not isinstance(parsed, ServiceName | NodeName):
        return None
    if parsed.datacenter and parsed.datacenter != client.get("/v1/catalog/datacenters")[0]:
        raise CommandError(
            f"{name} is in the datacenter {parsed.datacenter}: run this command on an agent there, "
            f"or run `svcmesh resolve {name}`"
        )
    return parsed
