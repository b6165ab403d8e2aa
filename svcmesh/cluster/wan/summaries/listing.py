"""Lists the services of all datacenters, from remote summaries and local counts."""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

from msgspec import Meta

from svcmesh.acl.rpc_methods import SelfAuthorizingRpc

if TYPE_CHECKING:
    from svcmesh.cluster.wan.summaries.counting import ServiceCount
    from svcmesh.cluster.wan.summaries.table import Entry

SERVICES_MAX: Final = 200_000
PLACES_MAX: Final = 1024
"""The maximum number of datacenters per service. A response with more is rejected."""


class DatacenterCount(NamedTuple):
    """A service's instance counts in one datacenter."""

    datacenter: str
    instances: int
    healthy: int
    version: int
    """When the counts last changed, in the publisher's wall-clock ms; 0 if not published."""


class GlobalService(NamedTuple):
    """A service's lowercase name and its instance counts in each datacenter that has it."""

    name: str
    places: Annotated[tuple[DatacenterCount, ...], Meta(max_length=PLACES_MAX)]


_Services = Annotated[list[GlobalService], Meta(max_length=SERVICES_MAX)]


class ListGlobalServices(SelfAuthorizingRpc[_Services], frozen=True):
    """Asks a local server for the services of all datacenters that the token may read."""

    METHOD = "wan.services"
    IS_BARE = True


def global_services(
    summaries: Iterable[tuple[str, Mapping[str, Entry]]],
    own: str,
    counts: Mapping[str, ServiceCount],
) -> list[GlobalService]:
    """Merge the datacenters' summaries into a list of services, sorted by name.

    Each service lists its datacenters in the order of `summaries`. For the datacenter `own`, the
    more recent `counts` are used. This takes tens of milliseconds for 20,000 services.
    """
    places: dict[str, list[DatacenterCount]] = {}
    for datacenter, entries in summaries:
        if datacenter == own:
            for name, count in counts.items():
                entry = entries.get(name)
                version = 0 if entry is None else entry.version
                places.setdefault(name, []).append(DatacenterCount(datacenter, *count, version))
            continue
        for name, (instances, healthy, version, _) in entries.items():
            if instances:
                place = DatacenterCount(datacenter, instances, healthy, version)
                places.setdefault(name, []).append(place)
    return [GlobalService(name, tuple(places[name])) for name in sorted(places)]
