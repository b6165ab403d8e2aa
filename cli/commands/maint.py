"""`svcmesh maint`: enables, disables and lists maintenance mode for nodes and services."""

from shlex import quote
from typing import Final

from svcmesh.lib.golang.urls import path_segment
from svcmesh.lib.phrases import replace_unprintable

from ..client import CLIENT, Client, Json, NotFoundError, failing, get_agent_self
from ..errors import ApiError, CommandError, FlagError
from ..flags import command, flag, reject_empty
from ..instance_hints import instance_hint
from ..output import echo, echo_lines
from ..tables import FORMAT, print_json

NODE_CHECK_ID: Final = "_node_maintenance"
SERVICE_CHECK_PREFIX: Final = "_service_maintenance:"


@command()
def maint(
    args: tuple[str, ...],
    client: Client = CLIENT,
    enable: bool = flag("Enable maintenance mode."),
    disable: bool = flag("Disable maintenance mode."),
    reason: str | None = flag("Reason, stored in the check's notes. Requires -enable."),
    service: str | None = flag("Act on this service instead of the whole node.", "id"),
    node: str | None = flag("Act on this node instead of the agent's own.", "name"),
    datacenter: str | None = flag("Datacenter of the node. Requires -node.", "name"),
    for_: float | None = flag(
        "Disable automatically after this time, such as 2h. Requires -enable."
    ),
    as_json: bool = FORMAT,
) -> None:
    """Enable or disable maintenance mode for a node or service.

    Maintenance mode registers a critical check, which excludes the node or service from DNS and
    from queries for healthy instances. It persists across agent restarts. Without -enable or
    -disable, list the current maintenance status.

    With -for, a service's maintenance also outlives its deregistration, and applies again when the
    same ID and name are registered.
    """
    if args:
        raise FlagError(
            f'Unexpected argument "{args[0]}". Select a service with -service=ID, or another node '
            "with -node=NAME."
        )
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
    dc_query = [("dc", datacenter)] if datacenter else []
    if not enable and not disable:
        if node:
            _show(node, _checks_of(client, node, dc_query), as_json=as_json)
        else:
            name = get_agent_self(client)["Config"]["NodeName"]
            with failing("Error getting checks"):
                checks = client.get("/v1/agent/checks")
            _show(name, checks, as_json=as_json)
        return
    query = [("enable", "true" if enable else "false")]
    if enable:
        query.append(("reason", reason or ""))
    if node or for_ is not None:
        # Consul has no such endpoint: it supports neither remote nodes nor a duration.
        name = node or get_agent_self(client)["Config"]["NodeName"]
        path = f"node/maintenance/{path_segment(name)}"
        query += [("service", service)] if service else []
        query += [("for", f"{for_}s")] if for_ is not None else []
        query += dc_query
    else:
        path = f"agent/service/maintenance/{path_segment(service)}" if service else ""
        path = path or "agent/maintenance"
    noun = "service" if service else "node"
    with failing(f"Error {'enabling' if enable else 'disabling'} {noun} maintenance"):
        try:
            client.send("PUT", f"/v1/{path}", query)
        except NotFoundError as error:
            hint = instance_hint(client, service, "-service") if service and not datacenter else ""
            raise ApiError(f"{error}{hint}") from None
    for_service = f' for "{service}"' if service else ""
    state = "enabled" if enable else "disabled"
    on_node = f" on {node}" if node else ""
    echo(f"{noun.capitalize()} maintenance is now {state}{for_service}{on_node}")
    if disable and not service:
        _name_remaining_services(client, node, dc_query)


def _name_remaining_services(
    client: Client, node: str | None, dc_query: list[tuple[str, str]]
) -> None:
    """Name the services that are still in maintenance, if the token may read their checks."""
    try:
        if node:
            checks = client.get(f"/v1/health/node/{path_segment(node)}", dc_query)
        else:
            checks = client.get("/v1/agent/checks").values()
    except ApiError:
        return
    for check in checks:
        if check["CheckID"].startswith(SERVICE_CHECK_PREFIX):
            name = replace_unprintable(check["ServiceID"], keep="")
            advice = f"To end that, add -service={quote(name)}"
            echo(f'Service "{name}" is still in maintenance. {advice}', err=True)


def _checks_of(client: Client, node: str, dc_query: list[tuple[str, str]]) -> dict[str, Json]:
    with failing("Error getting checks"):
        found = client.get(f"/v1/health/node/{path_segment(node)}", [*dc_query, ("retained", "")])
    client.warn_of_acls("node:read and service:read", is_empty=not found)
    return {check["CheckID"]: check for check in found}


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
        echo_lines("Node:", f"  Name:   {node['Name']}", f"  Reason: {node['Reason']}", "")
    for service in services:
        echo_lines("Service:", f"  ID:     {service['ID']}", f"  Reason: {service['Reason']}", "")
