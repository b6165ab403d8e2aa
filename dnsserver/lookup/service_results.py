"""Builds the lookup result for a service's instances, which `lookup.py` has found."""

from collections.abc import Iterable
from functools import partial
from itertools import chain, zip_longest
from random import Random

from dnsserver.config import DnsConfig
from dnsserver.directory.instances import CacheValidity
from dnsserver.directory.pool import (
    HOST_ENCODING,
    Encoding,
    Records,
    Row,
    ServicePool,
    address_encoding,
)
from dnsserver.directory.routes import Route, RouteTarget, SplitRow, WeightedRow, weighted_encoding
from dnsserver.directory.service_records import Target, target_encoding, without_host
from dnsserver.lookup.cnames import CnameFollower, draw_addresses
from dnsserver.lookup.fetching import address_rows, encoded_row
from dnsserver.lookup.lookup_types import LookupRequest, LookupResult
from dnsserver.lookup.message import DnsAnswer
from dnsserver.lookup.negative import negative
from dnsserver.names import is_srv_name
from dnsserver.wire import records
from dnsserver.zones import Zone


class ServiceResults:
    """Chooses the records that answer a query type: addresses, SRV records or a CNAME."""

    def __init__(self, config: DnsConfig, cnames: CnameFollower, rng: Random) -> None:
        self._config, self._cnames, self._rng = config, cnames, rng

    def of_pool(
        self,
        request: LookupRequest,
        zone: Zone,
        pool: ServicePool,
        datacenter: str,
        ttl_s: int,
        stamp: CacheValidity | None,
    ) -> LookupResult:
        """Build the lookup result for a non-empty pool of service instances."""
        if request.size_limit.answers_max == 0 and not self._config.enable_truncate:
            return negative(request, zone, records.NOERROR, stamp)
        type_ = request.type
        result = LookupResult(DnsAnswer(is_service=True), stamp, cname_ttl_s=ttl_s)
        if type_ in (records.A, records.AAAA):
            result.addresses = encoded_row(pool, address_encoding(type_, ttl_s))
            if len(result.addresses):
                return result
            result.addresses = None
        elif type_ == records.ANY and (rows := address_rows(pool, ttl_s)):
            return self._all_addresses(request, result, rows)
        hosts = encoded_row(pool, HOST_ENCODING)
        if len(hosts) and request.name in map(bytes.lower, hosts):
            # An instance's address is the queried name itself, so use its node's address. Differs
            # from Consul, which compares case-sensitively and can return a CNAME loop.
            pool = without_host(pool, request.name)
            return self.of_pool(request, zone, pool, datacenter, ttl_s, None)
        # An RFC 2782 name without addresses has only SRV records, so ANY returns those.
        if type_ == records.SRV or (type_ == records.ANY and is_srv_name(request.name)):
            result.targets = self._srv_row(zone, pool, datacenter, ttl_s)
            if len(hosts):
                self._cnames.follow_targets(request, result, result.targets)
            if result.targets is None or len(result.targets):
                return result
        elif len(hosts) and not address_rows(pool, ttl_s) and not is_srv_name(request.name):
            # A CNAME applies to every type, so a name with any IP address must not have one. The
            # name still has SRV records, so TTL 0 keeps a cached CNAME from hiding them.
            if len(hosts) > 1:
                # Do not cache, so that responses can name different hosts.
                result.stamp = None
            return self._cnames.alias(request, result, hosts.draw(1, self._rng)[0], 0)
        return negative(request, zone, records.NOERROR, stamp)

    def _srv_row(self, zone: Zone, pool: ServicePool, datacenter: str, ttl_s: int) -> Row[Target]:
        has_metadata = self._config.enable_additional_node_meta_txt
        return encoded_row(
            pool, target_encoding(zone, datacenter, ttl_s, has_metadata=has_metadata)
        )

    def _all_addresses(
        self, request: LookupRequest, result: LookupResult, rows: list[Row[bytes]]
    ) -> LookupResult:
        """Complete the result of an ANY query with the addresses of each family in `rows`."""
        if len(rows) == 1:
            result.addresses = rows[0]
            return result
        # Alternate between the families, so that a truncated response has both.
        drawn = zip_longest(*(draw_addresses(request, row, self._rng) for row in rows))
        found = [one for one in chain.from_iterable(drawn) if one is not None]
        result.answer.answers = found[: request.size_limit.addresses_max or None]
        result.stamp = None
        return result

    def of_route(
        self, request: LookupRequest, zone: Zone, route: Route, ttl_s: int
    ) -> LookupResult:
        """Build the lookup result for a route that has instances."""
        targets, stamp = route.targets, route.stamp
        has_room = request.size_limit.answers_max != 0 or self._config.enable_truncate
        if has_room and request.type == records.SRV and route.is_split:
            return self._split_srv(request, zone, route, ttl_s)
        is_address = has_room and request.type in (records.A, records.AAAA)
        if is_address and (len(targets) > 1 or route.is_weighted):
            encoding = address_encoding(request.type, ttl_s)
            direct = [one for one in targets if len(encoded_row(one.pool, encoding))]
            aliases = [one for one in targets if _is_alias(one.pool, ttl_s)]
            if not direct and not aliases:
                return negative(request, zone, records.NOERROR, stamp)
            if aliases:
                target, stamp = self._choose([*direct, *aliases]), None
                if target in aliases:
                    return self._route_alias(request, zone, route, target, ttl_s)
                direct = [target]
            rows = [(_addresses_of(route, one.pool, encoding), one.weight) for one in direct]
            return LookupResult(DnsAnswer(is_service=True), stamp, alternatives=rows)
        if len(targets) > 1:
            targets, stamp = [self._choose(targets)], None
        return self.of_pool(request, zone, targets[0].pool, targets[0].datacenter, ttl_s, stamp)

    def _choose(self, targets: Iterable[RouteTarget]) -> RouteTarget:
        return WeightedRow((one, one.weight) for one in targets).choose(self._rng)

    def _route_alias(
        self, request: LookupRequest, zone: Zone, route: Route, target: RouteTarget, ttl_s: int
    ) -> LookupResult:
        """Build the lookup result for a target whose instances have only host names."""
        pool = target.pool
        if route.is_weighted:
            weighted = ((one, one.weight) for one in target.pool.instances())
            pool = pool.like([route.cached(pool, partial(WeightedRow, weighted)).choose(self._rng)])
        return self.of_pool(request, zone, pool, target.datacenter, ttl_s, None)

    def _split_srv(
        self, request: LookupRequest, zone: Zone, route: Route, ttl_s: int
    ) -> LookupResult:
        """Build an SRV result with the instances of all targets."""
        rows: list[tuple[Row[Target], int]] = []
        has_hosts = False
        for pool, datacenter, weight in route.targets:
            hosts = encoded_row(pool, HOST_ENCODING)
            has_hosts |= len(hosts) > 0
            if request.name in map(bytes.lower, hosts):
                pool = without_host(pool, request.name)
            rows.append((self._srv_row(zone, pool, datacenter, ttl_s), weight))
        split = route.cached((request.name, ttl_s), partial(SplitRow, rows))
        if not len(split):
            return negative(request, zone, records.NOERROR, route.stamp)
        answer = DnsAnswer(is_service=True)
        result = LookupResult(answer, route.stamp, targets=split, cname_ttl_s=ttl_s)
        if has_hosts:
            self._cnames.follow_targets(request, result, split)
        return result


def _is_alias(pool: ServicePool, ttl_s: int) -> bool:
    """Return True if the instances have host names and no IP address, so that they get a CNAME."""
    return len(encoded_row(pool, HOST_ENCODING)) > 0 and not address_rows(pool, ttl_s)


def _addresses_of(route: Route, pool: ServicePool, encoding: Encoding[bytes]) -> Records[bytes]:
    """Return the address records of one of a route's targets, which must have some."""
    if not route.is_weighted:
        return encoded_row(pool, encoding)
    row = encoded_row(pool, weighted_encoding(encoding))
    return route.cached((pool, encoding.key), lambda: WeightedRow(one[:2] for one in row))
