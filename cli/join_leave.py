"""`svcmesh join`, `svcmesh leave` and `svcmesh force-leave`."""

import click

from cli.client import CLIENT, Client, failing
from cli.errors import ApiError, CommandError, FlagError
from cli.flags import command, flag
from cli.output import say
from svcmesh.lib.golang.urls import path_segment


@command(arguments="address ...")
def join(
    args: tuple[str, ...],
    client: Client = CLIENT,
    wan: bool = flag("Join a server of another data center."),
) -> None:
    """Tell a running agent to join a cluster, by the address of at least one of its members."""
    if not args:
        raise FlagError("At least one address to join must be specified.")
    query = [("wan", "1")] if wan else []
    joined = 0
    for address in args:
        try:
            client.send("PUT", f"/v1/agent/join/{path_segment(address)}", query)
        except ApiError as error:
            say(f"Error joining address '{address}': {error}", err=True)
        else:
            joined += 1
    if not joined:
        raise CommandError("Failed to join any nodes.")
    say(f"Successfully joined cluster by contacting {joined} nodes.")


@command()
def leave(args: tuple[str, ...], client: Client = CLIENT) -> None:
    """Tell an agent to leave the cluster gracefully and to end."""
    if args:
        say(click.get_current_context().get_help())
        raise CommandError(f"Error found unexpected args: [{' '.join(args)}]")
    with failing("Error leaving"):
        client.send("PUT", "/v1/agent/leave")
    say("Graceful leave complete")


# `svcmesh force-leave`.


@command(arguments="name")
def force_leave(
    args: tuple[str, ...],
    client: Client = CLIENT,
    prune: bool = flag("Have the member forgotten, as if it had never been there."),
) -> None:
    """Have a failed member listed as left, on all members.

    It is not reconnected to any more, and its services are gone. One that is still alive denies it
    and stays.
    """
    if len(args) != 1:
        raise FlagError("A single node name must be specified to force leave.")
    query = [("prune", "1")] if prune else []
    with failing("Error force leaving"):
        client.send("PUT", f"/v1/agent/force-leave/{path_segment(args[0])}", query)
