"""The instances of a service, with their cached, pre-encoded DNS records.

The directory adds and removes instances one at a time. A *row* holds a pool's records for one query
type and TTL. It is built on first use and then updated incrementally, at a cost that barely depends
on the number of instances.
"""

import asyncio
from collections.abc import Callable, Collection, Container, Hashable, Iterable, Iterator
from functools import lru_cache
from random import Random
from typing import Any, Final, NamedTuple, Protocol

from dnsserver.directory.instances import CacheValidity, ServiceAnswer
from dnsserver.wire.addresses import encode_host, pack_address, preferred_address
from dnsserver.wire.records import AAAA, QNAME_POINTER, A, address_data

ROWS_MAX: Final = 16
"""Maximum cached rows per pool. Each combination of query type and TTL needs one."""

DIRECT_MAX: Final = 256
"""For pools with more instances than this, rows are built incrementally."""


class Encoding[T: Hashable](NamedTuple):
    """A function that converts a service instance to a DNS record, with a cache key."""

    key: Hashable
    """Identifies every input of `encode` other than the instance."""
    encode: Callable[[ServiceAnswer], T | None]
    """Returns None if the instance has no record of this type."""


class Records[T: Hashable](Protocol):
    """DNS records from which each response draws some: a `Row`, or a weighted one (`routes.py`)."""

    def __len__(self) -> int:
        """Return the number of records in a response without a size limit."""

    def __iter__(self) -> Iterator[T]: ...

    def draw(self, count: int, rng: Random) -> list[T]: ...


class Row[T: Hashable]:
    """A deduplicated list of DNS records that is returned in a rotating, shuffled order.

    Each item comes first once per round. Items that have already been first are shuffled, with one
    Fisher-Yates step per response, so each round has a new order.
    """

    __slots__ = ("_at", "_is_ordered", "_items", "_uses")

    def __init__(self, items: Iterable[T], *, is_ordered: bool) -> None:
        """Store the distinct `items`. If `is_ordered` is true, `draw` keeps their given order."""
        self._is_ordered = is_ordered
        self._uses: dict[T, int] = {}
        """The number of instances that share each item."""
        for item in items:
            self._uses[item] = self._uses.get(item, 0) + 1
        self._items = list(self._uses)
        self._at = -1
        """Index of the item that comes first in the next draw. Negative before the first draw."""

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[T]:
        """Iterate over all items in their current order."""
        return iter(self._items)

    def draw(self, count: int, rng: Random) -> list[T]:
        """Return up to `count` records for one response.

        Unless the order is fixed, successive calls rotate through the records.
        """
        items, at = self._items, self._at
        if self._is_ordered or not items:
            return items[:count]
        if at < 0:
            # Faster than `shuffle`.
            items.sort(key=lambda _: rng.random())
        if not 0 <= at < len(items):
            at = 0
        drawn = items[at : at + count]
        if len(drawn) < count:
            drawn += items[: min(count - len(drawn), at)]
        other = int(rng.random() * (at + 1))
        items[at], items[other] = items[other], items[at]
        self._at = at + 1
        return drawn

    def add(self, item: T) -> None:
        """Add an instance's record, or increment its reference count if already present."""
        uses = self._uses[item] = self._uses.get(item, 0) + 1
        if uses == 1:
            self._items.append(item)

    def discard(self, item: T) -> None:
        """Decrement a record's reference count, and remove the record when it reaches zero."""
        uses = self._uses.pop(item, 0)
        if uses > 1:
            self._uses[item] = uses - 1
        elif uses:
            self._items.remove(item)

    def without(self, items: Iterable[T]) -> Row[T]:
        """Return a copy from which each of `items` has been discarded once."""
        uses = self._uses.copy()
        for item in items:
            if (count := uses.pop(item, 0)) > 1:
                uses[item] = count - 1
        row = Row[T]((), is_ordered=self._is_ordered)
        row._uses, row._items = uses, list(uses)
        return row


class Location(NamedTuple):
    """The IP address or hostname of a service instance."""

    packed: bytes | None
    host: bytes | None
    """The wire-format hostname, set if the address is a valid name rather than an IP address."""
    is_node: bool = False
    """Whether the node's name resolves to the same addresses."""
    second: bytes | None = None
    """The IPv6 address of a dual-stack instance, whose IPv4 address is `packed`."""


class _RowBuild(NamedTuple):
    """The state of a service's DNS records while they are being encoded in the background."""

    changes: list[tuple[ServiceAnswer, bool]]
    """Instances added (True) or removed (False) since the build started."""
    done: asyncio.Event
    """Set when the build stops, to wake other tasks that need the row."""


class ServicePool:
    """The instances that DNS can return for one service, optionally filtered by tag.

    If `rng` is None, responses list the instances in insertion order. Responses are not cached
    unless `is_complete` and `is_cacheable` are true.
    """

    __slots__ = (
        "_instances",
        "_making",
        "_rng",
        "_rows",
        "_usable",
        "absence",
        "has_names_below",
        "is_cacheable",
        "is_complete",
        "is_reused",
        "stamp",
        "suspects",
    )

    def __init__(
        self, rng: Random | None, instances: dict[Hashable, ServiceAnswer] | None = None
    ) -> None:
        """Create a pool. It takes ownership of `instances`, the initial instances by key."""
        self._rng = rng
        self._instances = {} if instances is None else instances
        self._rows: dict[Hashable, tuple[Encoding[Any], Row[Any]]] = {}
        self._making: dict[Hashable, _RowBuild] = {}
        self._usable: tuple[CacheValidity | None, ServicePool | None] = None, None
        """The stamp at which `usable` was last computed, and the subset if there is one."""
        self.is_complete = True
        """Whether all instances have been loaded."""
        self.is_cacheable = True
        self.has_names_below = False
        """Set on an empty pool from another server if longer names end in its name (RFC 8020)."""
        self.absence = ""
        """Set on an empty pool from another server to that server's reason why it is empty."""
        self.suspects: Collection[str] = ()
        """Set on a pool from another server to the names of the nodes that it suspects."""
        self.is_reused = False
        """Whether the directory reuses this pool, in which case rows can be built incrementally."""
        self.stamp = CacheValidity()

    @classmethod
    def of(cls, instances: Iterable[ServiceAnswer], rng: Random | None) -> ServicePool:
        """Return a pool of `instances`. If `rng` is None, responses preserve their order."""
        return cls(rng, dict(enumerate(instances)))

    def __len__(self) -> int:
        return len(self._instances)

    @property
    def is_ordered(self) -> bool:
        """Whether responses list the instances in insertion order instead of shuffling them."""
        return self._rng is None

    def instances(self) -> tuple[ServiceAnswer, ...]:
        """Return all instances in insertion order."""
        return tuple(self._instances.values())

    def has_row[T: Hashable](self, encoding: Encoding[T]) -> bool:
        """Return True if the `row` method may be called now, or False to await `make_row` first.

        `row` encodes a DNS record for every instance, which blocks the event loop if there are
        many. It may be called if those records are cached, if there are at most `DIRECT_MAX`
        instances, or if this object serves only one lookup, so that caching them would not help.
        """
        return (
            not self.is_reused or len(self._instances) <= DIRECT_MAX or encoding.key in self._rows
        )

    def row[T: Hashable](self, encoding: Encoding[T]) -> Row[T]:
        """Return the instances' records for `encoding`, building and caching them if needed."""
        known = self._rows.get(encoding.key)
        if known is not None:
            return known[1]
        found = map(encoding.encode, self._instances.values())
        return self._cache_row(encoding, [item for item in found if item is not None])

    async def make_row[T: Hashable](self, encoding: Encoding[T]) -> None:
        """Build and cache the records for `encoding`, yielding to the event loop in between."""
        while (running := self._making.get(encoding.key)) is not None:
            await running.done.wait()
        if encoding.key in self._rows:
            return
        build = self._making[encoding.key] = _RowBuild([], asyncio.Event())
        try:
            items: list[T] = []
            for number, instance in enumerate(self.instances(), 1):
                if (item := encoding.encode(instance)) is not None:
                    items.append(item)
                if not number % DIRECT_MAX:
                    await asyncio.sleep(0)
            row = self._cache_row(encoding, items)
            for instance, is_added in build.changes:
                _update_row(encoding, row, instance, is_added=is_added)
        finally:
            del self._making[encoding.key]
            build.done.set()

    def _cache_row[T: Hashable](self, encoding: Encoding[T], items: list[T]) -> Row[T]:
        if len(self._rows) >= ROWS_MAX:
            self._rows.clear()
        row = Row(items, is_ordered=self.is_ordered)
        self._rows[encoding.key] = encoding, row
        return row

    def address_row(self, type_: int, ttl_s: int) -> Row[bytes]:
        """Return the instances' address records: A, AAAA, or both for any other `type_`."""
        return self.row(address_encoding(type_, ttl_s))

    def like(self, instances: Iterable[ServiceAnswer]) -> ServicePool:
        """Return a new pool of `instances` that is ordered or shuffled like this one."""
        pool = ServicePool.of(instances, self._rng)
        pool.suspects = self.suspects
        return pool

    def keys_on(self, nodes: Container[str]) -> list[Hashable]:
        """Return the keys of the instances on the named nodes."""
        return [key for key, one in self._instances.items() if one.node.name in nodes]

    def without(self, keys: Iterable[Hashable]) -> ServicePool:
        """Return a read-only subset of this pool, which is valid until this pool changes."""
        return _Subset(self, keys)

    def usable(self) -> ServicePool:
        """Return this pool without the instances that fail `has_usable_address`."""
        stamp, subset = self._usable
        if stamp is not self.stamp:
            keys = [key for key, one in self._instances.items() if not has_usable_address(one)]
            subset = self.without(keys) if keys else None
            if subset is not None:
                subset.suspects = self.suspects
            self._usable = self.stamp, subset
        return self if subset is None else subset

    def renew(self) -> None:
        """Invalidate all cached responses that were built from this pool."""
        self.stamp.is_current = False
        self.stamp = CacheValidity()

    def put(self, key: Hashable, instance: ServiceAnswer) -> None:
        """Add or replace the instance with this key. Does nothing if it is unchanged."""
        old = self._instances.get(key)
        if old is not None:
            if old == instance:
                return
            self.discard(key)
        self._instances[key] = instance
        self._change(instance, is_added=True)

    def discard(self, key: Hashable) -> None:
        """Remove the instance with this key, if present."""
        instance = self._instances.pop(key, None)
        if instance is not None:
            self._change(instance, is_added=False)

    def _change(self, instance: ServiceAnswer, *, is_added: bool) -> None:
        for encoding, row in self._rows.values():
            _update_row(encoding, row, instance, is_added=is_added)
        for build in self._making.values():
            build.changes.append((instance, is_added))
        self.renew()


class _Subset(ServicePool):
    """A pool without some instances. Its rows are copied, which is much cheaper than encoding.

    If only omitted instances have records of some type, those records stay. Otherwise the response
    would be NODATA, which resolvers cache, or a routing target would lose its share for that type.
    """

    __slots__ = ("_omitted", "_whole")

    def __init__(self, whole: ServicePool, omitted_keys: Iterable[Hashable]) -> None:
        super().__init__(whole._rng, whole._instances.copy())
        self._whole = whole
        self._omitted = [self._instances.pop(key) for key in omitted_keys]
        self.is_complete, self.is_cacheable = whole.is_complete, whole.is_cacheable
        self.stamp = whole.stamp

    def has_row[T: Hashable](self, encoding: Encoding[T]) -> bool:
        return encoding.key in self._rows or self._whole.has_row(encoding)

    def row[T: Hashable](self, encoding: Encoding[T]) -> Row[T]:
        if encoding.key not in self._rows:
            omitted = (item for item in map(encoding.encode, self._omitted) if item is not None)
            whole = self._whole.row(encoding)
            self._rows[encoding.key] = encoding, whole.without(omitted) or whole
        return super().row(encoding)

    async def make_row[T: Hashable](self, encoding: Encoding[T]) -> None:
        await self._whole.make_row(encoding)


@lru_cache
def address_encoding(type_: int, ttl_s: int) -> Encoding[bytes]:
    """Return the encoding of instances as address records: A, AAAA, or both for other types."""

    def encode(instance: ServiceAnswer) -> bytes | None:
        packed = address_of(instance, type_)
        return packed and QNAME_POINTER + address_data(packed, ttl_s)

    return Encoding((type_, ttl_s), encode)


HOST_ENCODING: Final[Encoding[bytes]] = Encoding("host", lambda one: locate_all(one).host)
"""Extracts the hostname of instances that have no IP address."""


def address_of(instance: ServiceAnswer, type_: int) -> bytes | None:
    """Return an instance's packed IP address for this query type, or None if it has none."""
    packed = locate(instance, type_).packed
    if packed is None or (type_ == A and len(packed) != 4) or (type_ == AAAA and len(packed) == 4):
        return None
    return packed


def locate(instance: ServiceAnswer, type_: int) -> Location:
    """Return an instance's IP address or hostname, falling back to its node's address."""
    address = instance.address
    if instance.lan_ipv4 or instance.lan_ipv6:
        address = preferred_address(address, instance.lan_ipv4, instance.lan_ipv6, type_)
    if address:
        packed = pack_address(address)
        return Location(packed, None if packed else encode_host(address))
    node = instance.node
    address = preferred_address(node.address, node.lan_ipv4, node.lan_ipv6, type_)
    packed = pack_address(address)
    if packed is not None:
        return Location(packed, None, address == node.address)
    return Location(None, encode_host(address))


def locate_all(instance: ServiceAnswer) -> Location:
    """Return an instance's addresses of both families, or its hostname if it has no IP address."""
    first, node = locate(instance, A), instance.node
    if (
        not (instance.lan_ipv6 or node.lan_ipv6)
        and instance.lan_ipv4 in ("", instance.address)
        and node.lan_ipv4 in ("", node.address)
    ):
        return first
    second = locate(instance, AAAA)
    if first.packed is None:
        return first if first.host and second.packed is None else second
    if second.packed is None or (len(first.packed), len(second.packed)) != (4, 16):
        return first
    is_node = not (instance.address or instance.lan_ipv4 or instance.lan_ipv6)
    return Location(first.packed, None, is_node, second.packed)


def has_usable_address(instance: ServiceAnswer) -> bool:
    """Return whether an instance has an IP address or a host name that DNS can return."""
    location = locate_all(instance)
    return location.packed is not None or location.host is not None


def _update_row[T: Hashable](
    encoding: Encoding[T], row: Row[T], instance: ServiceAnswer, *, is_added: bool
) -> None:
    item = encoding.encode(instance)
    if item is not None:
        (row.add if is_added else row.discard)(item)
