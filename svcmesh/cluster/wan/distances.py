"""The order in which `NearestN` tries the datacenters: by distance, reachable or not.

`/v1/catalog/datacenters` lists a datacenter without a live server last (`topology.py`). A failover
must not use that order. It would not look at such a datacenter, and would report that the service
has no instance.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from math import inf
from typing import Annotated, NamedTuple, Self

from msgspec import Meta

from svcmesh.cluster.wan.topology import (
    DATACENTERS_MAX,
    SERVERS_MAX,
    DcPlace,
    DcServer,
    by_datacenter,
    median_distance_s,
    with_measured_distances,
)
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.rpc import Address, AllowedCallers, Rpc

Distances = Annotated[dict[str, Annotated[float, Meta(ge=0)]], Meta(max_length=DATACENTERS_MAX)]
"""Round-trip times in seconds, by datacenter."""


class ListDistances(Rpc[Distances], frozen=True):
    """Asks a local server for the distances to the other datacenters. New in 1.9.0."""

    METHOD = "wan.distances"
    CALLERS = AllowedCallers.ALL
    IS_BARE = True


class DatacenterDistances:
    """A server's distances to the other datacenters. An outage does not change them."""

    def __init__(self, own: str, round_trip_s: Callable[[Address, str], float]) -> None:
        """`own` is the local datacenter. `round_trip_s` is as in `with_measured_distances`."""
        self._own, self._round_trip_s = own, round_trip_s
        self._last_measured_s: BoundedDict[Address, float] = BoundedDict(SERVERS_MAX)

    def measure(self, servers: Iterable[DcServer]) -> list[DcServer]:
        """Return the WAN pool's servers with the round-trip times of their open connections."""
        return with_measured_distances(servers, self._own, self._measure_server)

    def of(self, servers: Iterable[DcServer]) -> Distances:
        """Return the known distances to the other datacenters, given the result of `measure`."""
        by_name = by_datacenter(with_measured_distances(servers, self._own, self._last_measured))
        found = {name: median_distance_s(its) for name, its in by_name.items() if name != self._own}
        return {name: distance_s for name, distance_s in found.items() if distance_s < inf}

    def _measure_server(self, address: Address, datacenter: str) -> float:
        if measured_s := self._round_trip_s(address, datacenter):
            self._last_measured_s[address] = measured_s
        return measured_s

    def _last_measured(self, address: Address, _datacenter: str) -> float:
        return self._last_measured_s.get(address, 0.0)


class UnmeasuredPlace(DcPlace):
    """A datacenter of unknown distance: it is new, or has not responded since the agent started."""


def by_distance(places: Sequence[DcPlace], distances: Mapping[str, float]) -> list[DcPlace]:
    """Sort the datacenters after the local one, and mark those without a distance."""
    own, *others = places
    others.sort(key=lambda place: distances.get(place.name, inf))
    return [own, *(one if one.name in distances else UnmeasuredPlace(*one) for one in others)]


class OtherDatacenters(NamedTuple):
    """The datacenters that a routing policy or a prepared query can fail over to."""

    ranked: Sequence[str] = ()
    """Nearest first."""
    unmeasured: Sequence[str] = ()

    @classmethod
    def of(cls, places: Sequence[DcPlace], spelling: Callable[[str], str] = str) -> Self:
        """Convert the result of `by_distance`. `spelling` is applied to each name."""
        return cls(
            [spelling(one.name) for one in places[1:] if not isinstance(one, UnmeasuredPlace)],
            [spelling(one.name) for one in places[1:] if isinstance(one, UnmeasuredPlace)],
        )

    @property
    def names(self) -> list[str]:
        return [*self.ranked, *self.unmeasured]

    def nearest(self, count: int, is_unreachable: Callable[[str], bool]) -> Iterator[str]:
        """Yield the datacenters that `NearestN = count` tries, in order.

        An unreachable one keeps its place, but does not count. `is_unreachable` is called after the
        datacenter has been yielded, so the caller can try it first. The unmeasured ones are tried
        last, because any of them may be the nearest.
        """
        if not count:
            return
        for name in self.ranked:
            yield name
            count -= not is_unreachable(name)
            if not count:
                break
        yield from self.unmeasured
