"""The order in which `NearestN` tries the datacenters: by distance, reachable or not.

`/v1/catalog/datacenters` lists a datacenter without a live server last (`topology.py`). A failover
must not use that order. It would not look at such a datacenter, and would report that the service
has no instance.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf
from typing import Annotated, Final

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

FIRST_CONNECTION_S: Final = 3.0
"""The time that a server needs to connect to a new datacenter, and so to measure its distance."""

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
        self._listed_at: dict[str, float] = {}
        """When each datacenter first had a server in the WAN pool."""

    def measure(self, servers: Sequence[DcServer], *, now: float) -> list[DcServer]:
        """Return the WAN pool's servers with the round-trip times of their open connections."""
        self._listed_at = {
            one.datacenter: self._listed_at.get(one.datacenter, now) for one in servers
        }
        return with_measured_distances(servers, self._own, self._measure_server)

    def of(self, names: Iterable[str], servers: Iterable[DcServer], *, now: float) -> Distances:
        """Return the distances to the datacenters in `names`, given the result of `measure`.

        A new datacenter is left out until it is measured. One that cannot be measured because it is
        unreachable gets the distance 0, because it may be the nearest.
        """
        by_name = by_datacenter(with_measured_distances(servers, self._own, self._last_measured))
        found: Distances = {}
        for name in names:
            distance_s = median_distance_s(by_name.get(name, ()))
            is_new = now - self._listed_at.get(name, -inf) < FIRST_CONNECTION_S
            if distance_s < inf:
                found[name] = distance_s
            elif not is_new:
                found[name] = 0.0
        return found

    def _measure_server(self, address: Address, datacenter: str) -> float:
        if measured_s := self._round_trip_s(address, datacenter):
            self._last_measured_s[address] = measured_s
        return measured_s

    def _last_measured(self, address: Address, _datacenter: str) -> float:
        return self._last_measured_s.get(address, 0.0)


def by_distance(places: Sequence[DcPlace], distances: Mapping[str, float]) -> list[DcPlace]:
    """Sort the datacenters after the local one. Those without a distance stay in order, last."""
    own, *others = places
    return [own, *sorted(others, key=lambda place: distances.get(place.name, inf))]
