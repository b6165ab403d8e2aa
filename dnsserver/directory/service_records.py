"""Builds SRV records, and their additional records, for service instances."""

from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple

from dnsserver.directory.instances import ServiceAnswer
from dnsserver.directory.node_records import meta_records
from dnsserver.directory.pool import Encoding, ServicePool, locate_all
from dnsserver.wire.addresses import host_addresses
from dnsserver.wire.records import QNAME_POINTER, Record, address_record, srv_record
from dnsserver.zones import Zone


class Target(NamedTuple):
    """An instance's SRV record, with the related records for the additional section."""

    srv: Record
    address: Record | None
    """The target's A or AAAA record, or None if the instance's address is a hostname."""
    metadata: tuple[Record, ...]
    """TXT records with the node's metadata."""
    second_address: Record | None = None
    """The AAAA record of a dual-stack target, whose A record is `address`."""


@lru_cache
def target_encoding(
    zone: Zone, datacenter: str, ttl_s: int, *, has_metadata: bool
) -> Encoding[Target]:
    """Return the encoding of instances as SRV records with their additional records.

    The SRV target is the node's name if the instance uses the node's address, a `HEX.addr` name for
    any other IP address, or the instance's hostname. Instances without a valid target are skipped.
    """

    def encode(instance: ServiceAnswer) -> Target | None:
        packed, target, is_node, second = locate_all(instance)
        node = instance.node
        name = zone.node_name(node.name, datacenter) if is_node or node.meta else None
        if packed is not None:
            target = (name if is_node else None) or zone.address_name(packed, second, datacenter)
        if target is None:
            return None
        metadata: tuple[Record, ...] = ()
        # The name of a node without an IP address is a CNAME, which excludes other records.
        if (
            name
            and has_metadata
            and node.meta
            and (is_node or host_addresses(node.address, node.lan_ipv4, node.lan_ipv6))
        ):
            metadata = tuple(meta_records(node, name, ttl_s))
        return Target(
            srv_record(
                QNAME_POINTER, ttl_s, weight=instance.weight, port=instance.port, target=target
            ),
            None if packed is None else address_record(target, packed, ttl_s),
            metadata,
            None if second is None else address_record(target, second, ttl_s),
        )

    return Encoding((zone.name, datacenter, ttl_s, has_metadata), encode)


def without_host(pool: ServicePool, name: bytes) -> ServicePool:
    """Return a copy of `pool` in which instances with hostname `name` use their node's address.

    An instance is dropped if its node's address is that hostname too.
    """
    instances: list[ServiceAnswer] = []
    for instance in pool.instances():
        if (locate_all(instance).host or b"").lower() == name.lower():
            instance = replace(instance, address="", lan_ipv4="", lan_ipv6="")
            if (locate_all(instance).host or b"").lower() == name.lower():
                continue
        instances.append(instance)
    return pool.like(instances)
