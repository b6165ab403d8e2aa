"""Follows the host names in CNAME and SRV records to their addresses.

Only names in the served zones are followed here. The others are left to the recursors.
"""

from collections.abc import Callable
from contextlib import suppress
from itertools import accumulate
from random import Random
from typing import Final

from msgspec.structs import replace

from dnsserver.directory.pool import Records
from dnsserver.directory.routes import WeightedRow
from dnsserver.directory.service_records import Target
from dnsserver.lookup.lookup_types import (
    FetchRequiredError,
    LookupRequest,
    LookupResult,
    UnavailableError,
)
from dnsserver.lookup.message import DnsAnswer
from dnsserver.wire import records
from dnsserver.wire.labels import split_labels
from dnsserver.wire.records import QNAME_POINTER, Record, record
from dnsserver.zones import Zone, Zones

CNAME_CHAIN_MAX: Final = 16
"""Maximum length of a CNAME chain that is followed within the served zones."""

_ADDRESS_TYPES: Final = frozenset({records.A, records.AAAA, records.ANY})

ZoneLookup = Callable[[LookupRequest, Zone, tuple[bytes, ...]], LookupResult]
"""Resolves a request, given the served zone of its name and the name's labels."""


class CnameFollower:
    """Completes lookup results that contain host names, which it resolves with `look_up`."""

    def __init__(self, zones: Zones, look_up: ZoneLookup, rng: Random) -> None:
        self._zones, self._look_up, self._rng = zones, look_up, rng

    def alias(
        self, request: LookupRequest, result: LookupResult, host: bytes, ttl_s: int
    ) -> LookupResult:
        """Complete `result` with a CNAME for `host`, followed by the target's records.

        The response code is that of the last name in the chain (RFC 6604).
        """
        answer = result.answer
        answer.answers = [record(QNAME_POINTER, records.CNAME, ttl_s, b"", host)]
        if request.type != records.CNAME:
            target = self._follow(request, result, host, request.type)
            answer.answers = [*answer.answers, *target.answers]
            answer.rcode, answer.authority = target.rcode, target.authority
            # A service's records were drawn for its size limits, so truncate them by its rules.
            answer.is_service |= target.is_service
        if result.unresolved != (host,) or len(answer.answers) > 1:
            # Do not cache: a target in the served zones can change independently. For other
            # targets, the responder knows how long the recursors' records last.
            result.stamp = None
        return result

    def follow_targets(
        self, request: LookupRequest, result: LookupResult, targets: Records[Target]
    ) -> None:
        """Select SRV records and add their targets' addresses, resolving hostname targets."""
        selected = _draw_targets(request, targets, self._rng)
        additional: list[Record] = []
        for target in selected:
            if target.address is not None:
                additional += filter(None, (target.address, target.second_address))
                continue
            # Skip targets that need a fetch. The client can resolve them itself.
            with suppress(FetchRequiredError):
                additional += self._follow(request, result, target.srv.target, records.ANY).answers
        # HAProxy uses the first address that it finds for a target.
        additional.sort(key=lambda one: one.type == records.AAAA)
        result.answer.answers = [one.srv for one in selected]
        result.answer.additional = additional + [text for one in selected for text in one.metadata]
        result.stamp = result.targets = None

    def _follow(
        self, request: LookupRequest, result: LookupResult, host: bytes, type_: int
    ) -> DnsAnswer:
        """Look up a hostname in the served zones. With ANY, return only CNAMEs and addresses.

        A hostname outside them yields no records. It is added to `result.unresolved` if `type_`
        asks for addresses.
        """
        name = host.lower()
        labels = split_labels(name)
        zone = self._zones.find(labels)
        if zone is None:
            if type_ in _ADDRESS_TYPES and host not in result.unresolved:
                result.unresolved += (host,)
            return DnsAnswer()
        if name in request.cname_chain or len(request.cname_chain) >= CNAME_CHAIN_MAX:
            return DnsAnswer()
        inner = replace(request, name=name, type=type_, cname_chain=(*request.cname_chain, name))
        try:
            found = self._look_up(inner, zone, labels)
        except UnavailableError:
            result.followed += ((name, records.SERVFAIL),)
            return DnsAnswer(records.SERVFAIL)
        result.followed += ((name, found.answer.rcode), *found.followed)
        result.answer.is_for_subnet |= found.answer.is_for_subnet
        soa = Record(zone.name, zone.soa_data(request.serial))
        if found.soa:
            return DnsAnswer(found.answer.rcode, authority=[soa])
        result.unresolved += found.unresolved
        answers = found.answer.answers
        if found.addresses is not None:
            answers = draw_addresses(request, found.addresses, self._rng)
        elif found.alternatives:
            chosen = WeightedRow(found.alternatives).choose(self._rng)
            answers = draw_addresses(request, chosen, self._rng)
        elif found.targets is not None:
            answers = [one.srv for one in _draw_targets(request, found.targets, self._rng)]
        wanted = _ADDRESS_TYPES if type_ == records.ANY else (type_,)
        answers = [
            one.with_owner(host if one.owner == QNAME_POINTER else one.owner, result.cname_ttl_s)
            for one in answers
            if one.type in wanted or one.type == records.CNAME
        ]
        # The data of an SOA record is compressed against the inner query's name.
        answers = [
            Record(one.owner, soa.data) if one.type == records.SOA else one for one in answers
        ]
        return DnsAnswer(
            found.answer.rcode, answers, found.answer.authority, is_service=found.answer.is_service
        )


def draw_addresses(request: LookupRequest, addresses: Records[bytes], rng: Random) -> list[Record]:
    """Select as many of the encoded address records as a response to `request` can hold."""
    selected = addresses.draw(request.size_limit.addresses_needed, rng)
    return [Record(QNAME_POINTER, entry[len(QNAME_POINTER) :]) for entry in selected]


def _draw_targets(request: LookupRequest, targets: Records[Target], rng: Random) -> list[Target]:
    """Select enough SRV records to overflow the response on their own, or all if they fit.

    The encoder can set the TC flag only if it has to drop a record.
    """
    limit = request.size_limit
    selected = targets.draw(limit.bare_targets_needed, rng)
    # Drop the excess here, because each host name may cost a query to a recursor.
    sizes = accumulate(len(QNAME_POINTER) + len(one.srv.data) for one in selected)
    return selected[: 1 + sum(size <= limit.bytes_max for size in sizes)]
