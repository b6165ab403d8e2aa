"""`svcmesh find`: searches the catalog and the KV store."""

import shlex
from typing import Final

from ..arguments import ANY_NUMBER, Arguments
from ..client import READER, Client, Json, failing
from ..errors import CommandError
from ..flags import command, flag
from ..output import echo, echo_lines
from ..tables import FORMAT, print_json, print_table

NO_MATCH_STATUS: Final = 1
_HEADER: Final = ("Kind", "Name", "Node", "Address", "Status", "Why")
_ACTION: Final = "action"


@command(arguments=Arguments("TEXT", literal_max=ANY_NUMBER), failure_status=2)
def find(
    args: tuple[str, ...],
    client: Client = READER,
    values: bool = flag("Also search the values in the KV store."),
    limit: str = flag("Maximum results of each kind, up to 200.", "number", default="20"),
    as_json: bool = FORMAT,
) -> int:
    """Search for nodes, services, instances, keys and other objects.

    TEXT can be part of a name, an address, a port, a URL, a DNS name, an ID, a tag, metadata such
    as team=shop, the output of a failing check, or part of a key. Results match all words in TEXT.

    If no server is reachable, keys, sessions and ACL objects are not searched. The exit code is 1
    if nothing was found, and 2 if the agent could not be queried.
    """
    text = " ".join(args).strip()
    if not text:
        raise CommandError("Expected one argument: the text to search for")
    scopes = "catalog,store,values" if values else "catalog,store"
    with failing("Error searching"):
        response: Json = client.get(
            "/v1/agent/find", [("text", text), ("limit", limit), ("in", scopes)]
        )
    found = [result for result in response["Found"] if result["Kind"] != _ACTION]
    actions = [result for result in response["Found"] if result["Kind"] == _ACTION]
    if as_json:
        print_json(response)
        return 0 if found or actions else NO_MATCH_STATUS
    if found:
        print_table(_HEADER, [_row(result) for result in found])
    for result in actions:
        echo_lines(f"{result['Name']}: {_command(result)}")
    shown = {kind: sum(result["Kind"] == kind for result in found) for kind in response["Totals"]}
    for kind, total in response["Totals"].items():
        if total > shown[kind]:
            echo(f"and {total - shown[kind]} more of kind {kind}", err=True)
    if response["Missing"]:
        echo(f"Not searched: {response['Missing']}", err=True)
    if not (found or actions):
        echo(f"No matches for {text!r}", err=True)
        return NO_MATCH_STATUS
    return 0


def _command(action: dict[str, str]) -> str:
    """Return the `svcmesh maint` command line for a suggested maintenance action."""
    verb = "disable" if action["Name"].startswith("End") else "enable"
    service = f" -service={shlex.quote(action['ID'])}" if action["Service"] else ""
    return f"svcmesh maint -{verb} -node={shlex.quote(action['Node'])}{service}"


def _row(result: dict[str, str]) -> tuple[str, ...]:
    return tuple(result[column] or "-" for column in _HEADER)
