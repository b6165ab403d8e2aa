"""`svcmesh maint`: takes a node or a service out of answers for a while, or shows what is out."""

from typing import Final

from cli.client import CLIENT, Client, Json, agent_itself, failing
from cli.errors import CommandError
from cli.flags import command, flag, reject_empty
from cli.output import say
from cli.tables import FORMAT, print_json
from svcmesh.lib.golang.urls import path_segment

NODE_CHECK_ID: Final = "_node_maintenance"
SERVICE_CHECK_PREFIX: Final = "_service_maintenance:"


@command()
def maint(
    args: tuple[str, ...],
    client: Client = CLIENT,
    enable: bool = flag("Begin maintenance."),
    disable: bool = flag("End maintenance."),
    reason: str | None = flag("Why; shown as the notes of the check. With -enable only."),
    service: str | None = flag("This service of the agent instead of the whole node.", "id"),
    node: str | None = flag("Another node than that of the agent.", "name"),
    datacenter: str | None = flag("With -node: the data center that it is in.", "name"),
    for_: float | None = flag("End it by itself after so long, such as 2h. With -enable only."),
    as_json: bool = FORMAT,
) -> None:
    """Put a node or one of its services into maintenance, which keeps it out of every answer.

    It is a critical check, which is kept over restarts of the agent until it is taken away. Without
    -enable or -disable, list what is in maintenance.
    """
    if enable or disable:
        reject_empty(service=service, node=node)
    if enable and disable:
        raise CommandError("Only one of -enable or -disable may be provided")
    if not enable and reason:
        raise CommandError("Reason may only be provided with -enable")
    if not enable and for_ is not None:
        raise CommandError("-for may only be provided with -enable")
    if datacenter and not node:
        raise CommandError("-datacenter may only be provided with -node")
    if not enable and not disable and service:
        raise CommandError("Service requires either -enable or -disable")
    place = [("dc", datacenter)] if datacenter else []
    if not enable and not disable:
        if node:
            _show(node, _checks_of(client, node, place), as_json=as_json)
        else:
            name = agent_itself(client)["Config"]["NodeName"]
            with failing("Error getting checks"):
                checks = client.get("/v1/agent/checks")
            _show(name, checks, as_json=as_json)
        return
    query = [("enable", "true" if enable else "false")]
    if enable:
        query.append(("reason", reason or ""))
    if node or for_ is not None:
        # Consul has no such endpoint: it knows neither other nodes nor an end.
        name = node or agent_itself(client)["Config"]["NodeName"]
        path = f"node/maintenance/{path_segment(name)}"
        query += [("service", service)] if service else []
        query += [("for", f"{for_}s")] if for_ is not None else []
        query += place
    else:
        path = f"agent/service/maintenance/{path_segment(service)}" if service else ""
        path = path or "agent/maintenance"
    what = "service" if service else "node"
    with failing(f"Error {'enabling' if enable else 'disabling'} {what} maintenance"):
        client.send("PUT", f"/v1/{path}", query)
    of_whom = f' for "{service}"' if service else ""
    state = "enabled" if enable else "disabled"
    say(f"{what.capitalize()} maintenance is now {state}{of_whom}{f' on {node}' if node else ''}")


def _checks_of(client: Client, node: str, place: list[tuple[str, str]]) -> dict[str, Json]:
    with failing("Error getting checks"):
        found = client.get(f"/v1/health/node/{path_segment(node)}", place)
    return {one["CheckID"]: one for one in found}


def _show(node_name: str, checks: dict[str, Json], *, as_json: bool) -> None:
    nodes, services = [], []
    for check_id, check in sorted(checks.items()):
        if check_id == NODE_CHECK_ID:
            nodes.append({"Name": node_name, "Reason": check["Notes"]})
        elif check_id.startswith(SERVICE_CHECK_PREFIX):
            services.append({"ID": check["ServiceID"], "Reason": check["Notes"]})
    if as_json:
        print_json({"Node": nodes[0] if nodes else None, "Services": services})
        return
    for node in nodes:
        say(f"Node:\n  Name:   {node['Name']}\n  Reason: {node['Reason']}\n")
    for one in services:
        say(f"Service:\n  ID:     {one['ID']}\n  Reason: {one['Reason']}\n")
