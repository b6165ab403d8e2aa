"""`svcmesh rtt`."""

from gossip.serf.vivaldi import distance_s
from gossip.wire.messages import Coordinate

from ..client import CLIENT, Client, Json, failing
from ..errors import CommandError, FlagError
from ..flags import command, flag
from ..output import echo


@command(arguments="node1 [node2]")
def rtt(
    args: tuple[str, ...],
    client: Client = CLIENT,
    wan: bool = flag("Use WAN coordinates. Specify servers as NODE.DATACENTER."),
) -> None:
    """Estimate the round-trip time between two nodes. node2 defaults to the agent's node.

    The estimate is computed from network coordinates, without contacting either node.
    """
    if not 1 <= len(args) <= 2:
        raise FlagError("One or two node names must be specified")
    if wan and any("." not in name for name in args):
        raise CommandError("Node names must be specified as <node name>.<datacenter> with -wan")
    with failing("Error getting coordinates"):
        names = _names(client, args, wan=wan)
        coordinates = _wan_coordinates(client) if wan else _lan_coordinates(client)
    for name in names:
        if name.lower() not in coordinates:
            client.warn_of_acls("node:read", is_empty=True)
            raise CommandError(f'Could not find a coordinate for node "{name}"')
    first, second = (coordinates[name.lower()] for name in names)
    milliseconds = 1000.0 * distance_s(first, second)
    pool = "WAN" if wan else "LAN"
    echo(
        f"Estimated {names[0]} <-> {names[1]} rtt: {milliseconds:.3f} ms (using {pool} coordinates)"
    )


def _names(client: Client, args: tuple[str, ...], *, wan: bool) -> list[str]:
    if len(args) == 2:
        return [*args]
    config: Json = client.get("/v1/agent/self")["Config"]
    own = config["NodeName"]
    return [args[0], f"{own}.{config['Datacenter']}" if wan else own]


def _lan_coordinates(client: Client) -> dict[str, Coordinate]:
    return {
        entry["Node"].lower(): _coordinate(entry["Coord"])
        for entry in client.get("/v1/coordinate/nodes")
        if not entry.get("Segment")
    }


def _wan_coordinates(client: Client) -> dict[str, Coordinate]:
    return {
        f"{entry['Node']}.{datacenter['Datacenter']}".lower(): _coordinate(entry["Coord"])
        for datacenter in client.get("/v1/coordinate/datacenters")
        for entry in datacenter["Coordinates"]
    }


def _coordinate(value: Json) -> Coordinate:
    vec = tuple(map(float, value["Vec"]))
    return Coordinate(vec, value["Error"], value["Adjustment"], value["Height"])
