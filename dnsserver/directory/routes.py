"""The instances that a routing policy has chosen for a name, and weighted selection among them.

The directory evaluates the policy (`DirectoryFeatures.route`), and `lookup/lookup.py` builds the
response.
"""

from bisect import bisect
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from random import Random
from typing import Any, Final, NamedTuple

from dnsserver.directory.instances import CacheValidity, ServiceAnswer
from dnsserver.directory.pool import Encoding, Row, ServicePool
from dnsserver.directory.service_records import Target
from dnsserver.wire.records import Record

SRV_WEIGHT_MAX: Final = 65_535
_WEIGHT: Final = slice(12, 14)
"""The position of the weight in an SRV record's `data`."""

ClientGroup = Callable[[str], bytes]
"""Maps a client's IP address to a non-empty key. Clients with equal keys get the same instances."""


class RouteTarget(NamedTuple):
    """Instances that receive a share of a name's traffic."""

    pool: ServicePool
    datacenter: str
    """The datacenter of the instances, in lowercase."""
    weight: int
    """Above 0, and relative to the weights of the route's other targets."""


@dataclass(frozen=True, slots=True)
class Route:
    """The result of a routing policy for one client."""

    targets: Sequence[RouteTarget]
    """The targets that have instances. If there are none, the response is negative."""
    stamp: CacheValidity | None = None
    """Must expire when any of the pools changes. If None, responses are not cached."""
    is_unreachable: bool = False
    """Whether a datacenter is unreachable, so that the name may have instances after all."""
    is_split: bool = False
    """Whether SRV weights express the targets' shares, instead of being the instances' own."""
    is_weighted: bool = False
    """Whether an A or AAAA response has one address, chosen by the instances' weights."""
    client_group: ClientGroup | None = None
    """Set if the route depends on the client."""
    has_names_below: bool = False
    """Whether longer names end in this name, so that it exists even without targets (RFC 8020)."""
    _rows: dict[Hashable, Any] = field(default_factory=dict, init=False)

    def cached[T](self, key: Hashable, make: Callable[[], T]) -> T:
        """Return the result of `make`, which is called only once for each `key`."""
        if key not in self._rows:
            self._rows[key] = make()
        found: T = self._rows[key]
        return found


class WeightedRow[T]:
    """Items of which each response has one, chosen by weight.

    Weight 0 is chosen only if all weights are 0. There must be at least one item.
    """

    __slots__ = ("_items", "_sums")

    def __init__(self, weighted: Iterable[tuple[T, int]]) -> None:
        self._items, weights = zip(*weighted, strict=True)
        self._sums = list(accumulate(weights if any(weights) else (1 for _ in weights)))

    def __len__(self) -> int:
        """Return the number of items in a response."""
        return 1

    def __iter__(self) -> Iterator[T]:
        return iter(self._items)

    def choose(self, rng: Random) -> T:
        chosen: T = self._items[bisect(self._sums, int(rng.random() * self._sums[-1]))]
        return chosen

    def draw(self, count: int, rng: Random) -> list[T]:
        return [self.choose(rng)] if count else []


def weighted_encoding(encoding: Encoding[bytes]) -> Encoding[tuple[bytes, int, int]]:
    """Return an encoding of instances as (record, weight, port).

    The port keeps instances on one host apart, so that their weights add up.
    """

    def encode(instance: ServiceAnswer) -> tuple[bytes, int, int] | None:
        record = encoding.encode(instance)
        return None if record is None else (record, instance.weight, instance.port)

    return Encoding((encoding.key, "weighted"), encode)


class _Reweighted:
    """One target's SRV records with new weights. Each is rewritten when it is first drawn."""

    __slots__ = ("_done", "_weights", "row")

    def __init__(self, row: Row[Target], weights: Mapping[int, int]) -> None:
        self.row, self._weights = row, weights
        self._done: dict[Target, Target] = {}

    def draw(self, count: int, rng: Random) -> list[Target]:
        done = self._done.get
        return [done(one) or self.of(one) for one in self.row.draw(count, rng)]

    def of(self, target: Target) -> Target:
        owner, data, name = target.srv
        weight = self._weights[int.from_bytes(data[_WEIGHT])].to_bytes(2)
        srv = Record(owner, data[: _WEIGHT.start] + weight + data[_WEIGHT.stop :], name)
        found = self._done[target] = target._replace(srv=srv)
        return found


class SplitRow:
    """The SRV records of several targets, with weights that express the targets' shares.

    It must not be used after the rows change.
    """

    __slots__ = ("_ends", "_parts")

    def __init__(self, rows: Iterable[tuple[Row[Target], int]]) -> None:
        """`rows` has each target's records and weight."""
        parts = [(row, weight) for row, weight in rows if len(row)]
        scaled = split_weights([(weight, _weight_counts(row)) for row, weight in parts])
        self._parts = [
            _Reweighted(row, weights) for (row, _), weights in zip(parts, scaled, strict=True)
        ]
        self._ends = list(accumulate(len(row) for row, _ in parts))

    def __len__(self) -> int:
        return self._ends[-1] if self._ends else 0

    def __iter__(self) -> Iterator[Target]:
        return (part.of(one) for part in self._parts for one in part.row)

    def draw(self, count: int, rng: Random) -> list[Target]:
        """Return up to `count` records in random order. Each instance is equally likely."""
        total, ends = len(self), self._ends
        order = [bisect(ends, position) for position in rng.sample(range(total), min(count, total))]
        drawn = {
            part: iter(self._parts[part].draw(size, rng)) for part, size in Counter(order).items()
        }
        return [next(drawn[part]) for part in order]


def split_weights(targets: Sequence[tuple[int, Mapping[int, int]]]) -> list[dict[int, int]]:
    """Scale instance weights so that each target's instances add up to its share of the traffic.

    Each item of `targets` is (target weight, {instance weight: number of instances}). For each
    target, the result maps an instance weight to its scaled weight.

    A target's share is divided in proportion to its instance weights, or evenly if all are 0. The
    largest scaled weight is 65,535, because HAProxy divides SRV weights by 256. A positive share is
    never rounded down to 0.
    """
    shares: list[dict[int, float]] = []
    for weight, counts in targets:
        total = sum(own * count for own, count in counts.items())
        shares.append({own: weight * (own / total if total else 1 / counts[0]) for own in counts})
    scale = SRV_WEIGHT_MAX / max((max(each.values()) for each in shares), default=1.0)
    return [
        {own: max(round(share * scale), int(share > 0)) for own, share in each.items()}
        for each in shares
    ]


def _weight_counts(row: Row[Target]) -> dict[int, int]:
    counts = Counter(one.srv.data[_WEIGHT] for one in row)
    return {int.from_bytes(encoded): count for encoded, count in counts.items()}
