"""`svcmesh event`."""

from cli.client import CLIENT, Client, agent_itself, failing
from cli.errors import CommandError, FlagError
from cli.flags import HTTP_OPTIONS, command, flag, reject_empty
from cli.output import say
from svcmesh.lib.golang.regex import compile_go_regex
from svcmesh.lib.golang.urls import path_segment


@command(arguments="[payload]")
def event(
    args: tuple[str, ...],
    client: Client = CLIENT,
    datacenter: str | None = flag(
        "Data center to ask. Default: the agent's own.", section=HTTP_OPTIONS
    ),
    name: str | None = flag("Name of the event. Required."),
    node: str | None = flag("Only for nodes whose name matches this regular expression."),
    service: str | None = flag("Only for nodes with a service whose name matches."),
    tag: str | None = flag("Only where that service has a tag that matches. Needs -service."),
) -> None:
    """Send a user event to all nodes, or to those that the filters let in.

    Agents keep the last 256 events; `svcmesh watch -type=event` acts on them. They travel by
    gossip: once to each node, within a second or so, but with no promise that a node is reached.
    """
    if not name:
        raise FlagError("Event name must be specified")
    reject_empty(node=node, service=service, tag=tag)
    if tag and not service:
        raise CommandError("Cannot provide tag filter without service filter.")
    query = []
    for what, pattern in (("node", node), ("service", service), ("tag", tag)):
        if pattern:
            try:
                compile_go_regex(pattern)
            except ValueError as error:
                text = f"Failed to compile {what} filter regexp: {error}"
                raise CommandError(text) from None
            query.append((what, pattern))
    if len(args) > 1:
        raise FlagError("Too many command line arguments.")
    if datacenter:
        query.append(("dc", datacenter))
    payload = args[0] if args else ""
    agent_itself(client)
    with failing("Error firing event"):
        answer = client.send("PUT", f"/v1/event/fire/{path_segment(name)}", query, payload)
    say(f"Event ID: {answer['ID']}")
