"""`svcmesh operator usage`: counts services and their instances."""

from typing import Final

from ...client import READER, Client, Json, failing
from ...errors import CommandError
from ...flags import flag
from ...groups import LazyGroup
from ...output import echo
from ...tables import table

usage: Final = LazyGroup("usage", purpose="Count services and their instances.")


@usage.subcommand("Count service instances")
def instances(
    client: Client = READER,
    all_datacenters: bool = flag("Count the instances in all datacenters."),
    billable: bool = flag("Show only the billable instances."),
    connect: bool = flag("Show only the service mesh instances."),
) -> None:
    """Count service instances.

    "Billable" is Consul's term for all instances except proxies and the `consul` service.
    """
    if billable and connect:
        raise CommandError("Cannot specify both -billable and -connect flags")
    with failing("Error fetching usage information"):
        found = client.get("/v1/operator/usage", [("global", "")] if all_datacenters else [])
    datacenters = dict(sorted(found["Usage"].items()))
    sections = [] if connect else _billable_sections(datacenters)
    if not billable:
        sections.append(_mesh_section(datacenters))
    echo("\n\n".join(sections))


def _billable_sections(datacenters: dict[str, Json]) -> list[str]:
    counts = {name: found["BillableServiceInstances"] for name, found in datacenters.items()}
    totals = [f"Billable Service Instances Total: {sum(counts.values())}"]
    totals += [f"{name} Billable Service Instances: {count}" for name, count in counts.items()]
    rows = [
        (name, str(found["Services"]), str(counts[name])) for name, found in datacenters.items()
    ]
    header = ("Datacenter", "Services", "Service instances")
    return ["\n".join(totals), f"Billable Services\n{table(header, rows)}"]


def _mesh_section(datacenters: dict[str, Json]) -> str:
    rows = [
        (name, kind, str(count))
        for name, found in datacenters.items()
        for kind, count in sorted(found["ConnectServiceInstances"].items())
    ]
    return f"Connect Services\n{table(('Datacenter', 'Type', 'Service instances'), rows)}"
