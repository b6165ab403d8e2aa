"""`svcmesh event`."""

from svcmesh.lib.golang.regex import compile_go_regex
from svcmesh.lib.golang.urls import path_segment

from ..client import CLIENT, Client, failing, get_agent_self
from ..errors import CommandError, FlagError
from ..flag_type import HTTP_OPTIONS
from ..flags import command, flag, reject_empty
from ..output import echo


@command(arguments="[payload]")
def event(
    args: tuple[str, ...],
    client: Client = CLIENT,
    datacenter: str | None = flag(
        "Datacenter to send the event to. Default: the agent's own.", section=HTTP_OPTIONS
    ),
    name: str | None = flag("Name of the event. Required."),
    node: str | None = flag("Regular expression to filter on node names."),
    service: str | None = flag("Regular expression to filter on service names."),
    tag: str | None = flag("Regular expression to filter on service tags. Requires -service."),
) -> None:
    """Send a user event to all nodes, or to the nodes that match the filters.

    Agents retain the last 256 events, and `svcmesh watch -type=event` can react to them. Events
    propagate by gossip, usually within about a second. Each node receives an event at most once,
    and delivery is not guaranteed.
    """
    if not name:
        raise FlagError("Event name must be specified")
    reject_empty(node=node, service=service, tag=tag)
    if tag and not service:
        raise CommandError("Cannot provide tag filter without service filter.")
    query = []
    for filter_name, pattern in (("node", node), ("service", service), ("tag", tag)):
        if pattern:
            try:
                compile_go_regex(pattern)
            except ValueError as error:
                text = f"Failed to compile {filter_name} filter regexp: {error}"
                raise CommandError(text) from None
            query.append((filter_name, pattern))
    if len(args) > 1:
        raise FlagError("Too many command line arguments.")
    if datacenter:
        query.append(("dc", datacenter))
    payload = args[0] if args else ""
    get_agent_self(client)
    with failing("Error firing event"):
        response = client.send("PUT", f"/v1/event/fire/{path_segment(name)}", query, payload)
    echo(f"Event ID: {response['ID']}")
