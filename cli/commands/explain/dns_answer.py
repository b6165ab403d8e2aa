"""Reads from a DNS response which instances it returns, for agents that give no verdicts."""

from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from dnsserver.directory.instances import ServiceAnswer
from dnsserver.wire.records import AAAA, CNAME, NOERROR, NXDOMAIN, SRV, A
from svcmesh.routing.reasons import address_reason

if TYPE_CHECKING:
    from dnslib import DNSRecord

INSTANCES_MAX: Final = 1024
"""Another datacenter returns a random subset of a service that has more instances."""
RECORDS_MAX: Final = 200
"""A response with more records may have been cut to fit in 64 kB, even without the TC flag."""


class DnsAnswer:
    """The response to a query for a service's name."""

    def __init__(self, reply: DNSRecord, a_record_limit: int, *, may_be_split: bool) -> None:
        """`may_be_split` says that a routing policy can give each response different instances."""
        self._reply, self._a_record_limit, self._may_be_split = reply, a_record_limit, may_be_split
        self.hosts: Final = frozenset(
            normalized_host(str(record.rdata.target if record.rtype == SRV else record.rdata))
            for record in (*reply.rr, *reply.ar)
            if record.rtype in (A, AAAA, CNAME, SRV)
        )
        """The addresses and host names in the response, in the form of `normalized_host`."""
        self.has_result: Final = reply.header.rcode in (NOERROR, NXDOMAIN)

    def address_problem(self, instance: ServiceAnswer) -> str:
        """Return why this response cannot contain an instance's address, or "" if it can."""
        reply = self._reply
        type_ = reply.q.qtype if reply.q.qtype in (A, AAAA) else None
        # Without a CNAME, NOERROR means that some instance has an IP address, of either family.
        return address_reason(instance, type_, others_have_ip=reply.header.rcode == NOERROR)

    def lists_all(self, instance_count: int) -> bool:
        """Return whether no limit, truncation or split can be why an instance is missing.

        `instance_count` is the number of the service's instances.
        """
        reply = self._reply
        if not reply.rr and reply.header.rcode != NOERROR:
            return True
        is_large = instance_count > INSTANCES_MAX or len(reply.rr) > RECORDS_MAX
        if self._may_be_split or reply.header.tc or is_large:
            return False
        if reply.q.qtype == SRV:
            # An SRV record identifies its instance only together with the target's address.
            resolved = {record.rname for record in reply.ar if record.rtype in (A, AAAA)}
            return all(one.rtype == SRV and one.rdata.target in resolved for one in reply.rr)
        # A response has one CNAME, however many instances have a host name.
        has_alias = any(record.rtype == CNAME for record in reply.rr)
        is_limited = 0 < self._a_record_limit <= len(reply.rr)
        return reply.q.qtype in (A, AAAA) and not has_alias and not is_limited


def normalized_host(host: str) -> str:
    """Return the same text for every spelling of an IP address or a host name."""
    try:
        address = ip_address(host)
    except ValueError:
        return host.lower().removesuffix(".")
    return str(getattr(address, "ipv4_mapped", None) or address)
