"""Every service of every data center, from the summaries and our own counts."""

from collections.abc import Iterable, Mapping
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from svcmesh.cluster.wan.summaries.counting import ServiceCount
from svcmesh.cluster.wan.summaries.table import Entry
from svcmesh.net.rpc.bodies import read_untrusted

SERVICES_MAX: Final = 200_000
PLACES_MAX: Final = 1024
"""Data centers of one service; more than that is no answer."""


class DatacenterCount(NamedTuple):
    """A data center that has instances of a service."""

    datacenter: str
    instances: int
    healthy: int
    version: int
    """The publisher's wall clock, ms, when this was last otherwise; 0 if not published."""


class GlobalService(NamedTuple):
    """One service, by its name in lower case, wherever it is."""

    name: str
    places: Annotated[tuple[DatacenterCount, ...], Meta(max_length=PLACES_MAX)]


_Services = Annotated[list[GlobalService], Meta(max_length=SERVICES_MAX)]


def global_services(
    said: Iterable[tuple[str, Mapping[str, Entry]]], own: str, counts: Mapping[str, ServiceCount]
) -> list[GlobalService]:
    """Services by name, with their data centers in the order of `said`.

    `said` has what each data center says, in the order in which they are wanted; of our `own` data
    center `counts` are newer. Tens of milliseconds for twenty thousand services.
    """
    places: dict[str, list[DatacenterCount]] = {}
    for datacenter, entries in said:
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


def unpack_services_untrusted(value: object) -> list[GlobalService]:
    """What another agent said.

    Raises:
        DecodeError: It is no such list.
    """
    services: list[GlobalService] = read_untrusted(value, _Services, "services")
    return services
