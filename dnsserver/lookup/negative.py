"""Builds negative responses (RFC 2308): NXDOMAIN, and NODATA for a name without such records."""

from functools import lru_cache
from typing import Final

from dnsserver.directory.instances import CacheValidity
from dnsserver.lookup.lookup_types import LookupRequest, LookupResult
from dnsserver.lookup.message import DnsAnswer
from dnsserver.wire import records
from dnsserver.wire.records import HEADER_BYTES, Record
from dnsserver.zones import Zone

_EMPTY_ANSWERS: Final = {rcode: DnsAnswer(rcode) for rcode in (records.NOERROR, records.NXDOMAIN)}


def records_or_nodata(
    request: LookupRequest, zone: Zone, found: list[Record], stamp: CacheValidity | None
) -> LookupResult:
    if found:
        return LookupResult(DnsAnswer(answers=found), stamp)
    return negative(request, zone, records.NOERROR, stamp)


def nxdomain(
    request: LookupRequest, zone: Zone, stamp: CacheValidity | None, *, uses_zone_soa: bool
) -> LookupResult:
    """Return NXDOMAIN. With `uses_zone_soa`, the SOA record's owner is the zone apex."""
    name = request.name
    owner_offset = len(name) - len(zone.name) if uses_zone_soa else 1 + name[0]
    soa = _soa(zone, request.serial, len(name), owner_offset)
    return LookupResult(_EMPTY_ANSWERS[records.NXDOMAIN], stamp, soa)


def negative(
    request: LookupRequest, zone: Zone, rcode: int, stamp: CacheValidity | None
) -> LookupResult:
    """Return a response without answers: NODATA if `rcode` is NOERROR, otherwise NXDOMAIN.

    NODATA includes an SOA record for the query name, so an SOA or ANY query gets it as the answer.
    """
    if rcode == records.NOERROR and request.type in (records.SOA, records.ANY):
        # PgBouncer polls the serial of its database's parent name. BIND would cache an empty
        # response to ANY for all types. The result is not cacheable: the serial is the time.
        soa = Record(records.QNAME_POINTER, zone.soa_data(request.serial, len(request.name)))
        return LookupResult(DnsAnswer(answers=[soa]))
    owner_offset = 0 if rcode == records.NOERROR else 1 + request.name[0]
    return LookupResult(
        _EMPTY_ANSWERS[rcode], stamp, _soa(zone, request.serial, len(request.name), owner_offset)
    )


def no_instances(request: LookupRequest, zone: Zone) -> LookupResult:
    """Return NODATA for a name without instances that has longer names below it (RFC 8020)."""
    result = negative(request, zone, records.NOERROR, None)
    result.has_no_instances = True
    return result


@lru_cache
def _soa(zone: Zone, serial: int, name_bytes: int, owner_offset: int) -> bytes:
    """Return an SOA record whose owner is the query name's suffix at byte `owner_offset`."""
    # Differs from Consul, whose SOA owner is always the domain. If BIND forwards only a subdomain,
    # such as `service.consul`, it rejects a response with an SOA from outside it. So the owner is
    # the query name for NODATA, and its parent for NXDOMAIN.
    owner = (0xC000 | HEADER_BYTES + owner_offset).to_bytes(2, "big")
    return owner + zone.soa_data(serial, name_bytes)
