"""Builds TXT records from node metadata, and NS records from the live servers."""

import re
from collections.abc import Sequence
from random import Random
from typing import Final

from dnsserver.directory.directory import ServerAnswer
from dnsserver.directory.instances import NodeAnswer
from dnsserver.wire.addresses import host_addresses
from dnsserver.wire.labels import encode_name
from dnsserver.wire.records import NS, Record, address_record, record, txt_record
from dnsserver.zones import Zone

NAMESERVERS_MAX: Final = 3
VALUE_ONLY_PREFIX: Final = "rfc1035-"
"""For metadata keys with this prefix (case-insensitive), the TXT record has only the value."""

_HOST_NAME: Final = re.compile(r"[a-z0-9.-]+")
_OUTER_SPACE: Final = re.compile(r"^ +|(?<! ) +$")


def meta_records(node: NodeAnswer, owner: bytes, ttl_s: int) -> list[Record]:
    """Return the node's metadata as TXT records."""
    return [txt_record(owner, ttl_s, meta_text(key, value)) for key, value in node.meta.items()]


def meta_text(key: str, value: str) -> str:
    """Return a metadata entry as TXT text: `key=value`, with RFC 1464 escaping.

    For a key that starts with `rfc1035-`, return only the value.
    """
    if key.lower().startswith(VALUE_ONLY_PREFIX):
        return value
    quoted = key.replace("`", "``").replace("=", "`=")
    quoted = _OUTER_SPACE.sub(lambda spaces: "` " * len(spaces[0]), quoted)
    return f"{quoted}={value.replace('`', '``')}"


def nameserver_records(
    servers: Sequence[ServerAnswer], zone: Zone, datacenter: str, ttl_s: int, rng: Random
) -> tuple[list[Record], list[Record]]:
    """Return NS records for up to three random servers, and their glue records.

    A server whose node name is not a valid hostname is listed by its `HEX.addr` name.
    """
    nameservers: list[Record] = []
    glue: list[Record] = []
    for server in rng.sample(servers, len(servers)):
        node = server.node.lower()
        addresses = host_addresses(server.address, server.lan_ipv4, server.lan_ipv6)
        if addresses:
            second = addresses[1] if len(addresses) > 1 else None
            name = zone.node_name(node, datacenter) if _HOST_NAME.fullmatch(node) else None
            name = name or zone.address_name(addresses[0], second, datacenter)
        else:
            # The node's name is a CNAME, which an NS record must not point to (RFC 2181).
            name = encode_name(server.address) if server.address else None
        if name is None:
            continue
        nameservers.append(record(zone.name, NS, ttl_s, b"", name))
        glue += [address_record(name, packed, ttl_s) for packed in addresses]
        if len(nameservers) == NAMESERVERS_MAX:
            break
    return nameservers, glue
