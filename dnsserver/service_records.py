"""Builds SRV records, and their additional records, for service instances."""

from dataclasses import replace
from typing import NamedTuple

from dnsserver.addresses import hex_label
from dnsserver.instances import ServiceAnswer
from dnsserver.node_records import meta_records
from dnsserver.pool import Encoding, ServicePool, locate
from dnsserver.records import ANY, QNAME_POINTER, SRV, Record, address_record, srv_record
from dnsserver.zones import Zone


class Target(NamedTuple):
    """An instance's SRV record, with the related records for the additional section."""

    srv: Record
    address: Record | None
    """The target's A or AAAA record, or None if the instance's address is a hostname."""
    metadata: tuple[Record, ...]
    """TXT records with the node's metadata."""


def target_encoding(
    zone: Zone, datacenter: str, ttl_s: int, *, has_metadata: bool
) -> Encoding[Target]:
    """Return the encoding of instances as SRV records with their additional records.

    The SRV target is the node's name if the instance uses the node's address, a `HEX.addr` name for
    any other IP address, or the instance's hostname. Instances without a valid target are skipped.
    """
    addresses_end = zone.addr_suffix(datacenter)

    def encode(instance: ServiceAnswer) -> Target | None:
        packed, target, is_node = locate(instance, SRV)
        node = instance.node
        name = zone.node_name(node.name, datacenter) if is_node or node.meta else None
        if packed is not None:
            target = name if is_node else None
            if target is None and addresses_end is not None:
                target = hex_label(packed) + addresses_end
        if target is None:
            return None
        return Target(
            srv_record(
                QNAME_POINTER, ttl_s, weight=instance.weight, port=instance.port, target=target
            ),
            None if packed is None else address_record(target, packed, ttl_s),
            tuple(meta_records(node, name, ttl_s)) if name and has_metadata and node.meta else (),
        )

    return Encoding((zone.name, datacenter, ttl_s), encode)


def without_host(pool: ServicePool, name: bytes) -> ServicePool:
    """Return a copy of `pool` in which instances with hostname `name` use their node's address.

    An instance is dropped if its node's address is that hostname too.
    """
    instances: list[ServiceAnswer] = []
    for instance in pool.instances():
        if (locate(instance, ANY).host or b"").lower() == name.lower():
            instance = replace(instance, address="", lan_ipv4="", lan_ipv6="")
            if (locate(instance, ANY).host or b"").lower() == name.lower():
                continue
        instances.append(instance)
    return pool.like(instances)
