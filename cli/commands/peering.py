"""`svcmesh peering`: lets scripts that list Consul's cluster peerings find that there are none."""

from typing import Final

from ..client import READER, Client, failing
from ..groups import LazyGroup
from ..output import echo
from ..tables import FORMAT, print_json, table

NO_PEERING: Final = "svcmesh has no cluster peering; join datacenters with `svcmesh join -wan`"

peering: Final = LazyGroup(
    "peering",
    purpose="List cluster peerings. Creating them is not supported.",
    unsupported=dict.fromkeys(
        ("delete", "establish", "exported-services", "generate-token", "read"), NO_PEERING
    ),
)


@peering.subcommand("List cluster peerings")
def list_(client: Client = READER, as_json: bool = FORMAT) -> None:
    """List cluster peerings. A svcmesh cluster has none."""
    with failing("Error listing peerings"):
        found = client.get("/v1/peerings")
    if as_json:
        print_json(found)
    elif found:
        echo(table(("Name", "State"), [(peer["Name"], peer["State"]) for peer in found]))
    else:
        echo("There are no peering connections.")
