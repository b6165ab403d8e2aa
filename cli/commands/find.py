"""`svcmesh find`: searches the catalog and the KV store."""

import shlex
from typing import Final

from ..arguments import ANY_NUMBER, Arguments
from ..client import READER, Client, Json, failing
from ..errors import ApiError, CommandError
from ..flags import command, flag
from ..output import echo, echo_lines
from ..tables import FORMAT, print_json, print_table

NO_MATCH_STATUS: Final = 1
FAILURE_STATUS: Final = 2
_HEADER: Final = ("Kind", "Name", "Node", "Address", "Status", "Why")
_ACTION: Final = "action"


@command(arguments=Arguments("TEXT", literal_max=ANY_NUMBER), failure_status=FAILURE_STATUS)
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
    A DNS name with another datacenter is also searched for in that datacenter.

    If no server is reachable, keys, sessions and ACL objects are not searched. The exit code is 1
    if nothing was found, and 2 if the agent, or the datacenter of such a name, could not be
    queried.
    """
    text = " ".join(args).strip()
    if not text:
        raise CommandError("Expected one argument: the text to search for")
    scopes = "catalog,store,values" if values else "catalog,store"
    with failing("Error searching"):
        response: Json = client.get(
            "/v1/agent/find", [("text", text), ("limit", limit), ("in", scopes)]
        )
    no_match_status = NO_MATCH_STATUS
    if datacenter := response.get("Elsewhere"):
        query = [("text", text), ("limit", limit), ("in", "catalog"), ("dc", datacenter)]
        try:
            _add_remote(response, client.get("/v1/agent/find", query), datacenter)
        except ApiError as error:
            missing = response["Missing"], f"datacenter {datacenter}: {error}"
            response["Missing"], no_match_status = "; ".join(filter(None, missing)), FAILURE_STATUS
    found = [result for result in response["Found"] if result["Kind"] != _ACTION]
    actions = [result for result in response["Found"] if result["Kind"] == _ACTION]
    if as_json:
        print_json(response)
        return 0 if found or actions else no_match_status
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
        if no_match_status == NO_MATCH_STATUS:
            echo(f"No matches for {text!r}", err=True)
        return no_match_status
    return 0


def _add_remote(response: Json, remote: Json, datacenter: str) -> None:
    """Put the results from a DNS name's datacenter first in `response`.

    Its actions are omitted, because they would be applied to the local node of the same name.
    """
    response["Found"][:0] = [
        {
            **one,
            "Datacenter": datacenter,
            "Why": f"in {datacenter}, {one['Why']}".removesuffix(", "),
        }
        for one in remote["Found"]
        if one["Kind"] != _ACTION
    ]
    for kind, total in remote["Totals"].items():
        response["Totals"][kind] = response["Totals"].get(kind, 0) + total


def _command(action: dict[str, str]) -> str:
    """Return the `svcmesh maint` command line for a suggested maintenance action."""
    verb = "disable" if action["Name"].startswith("End") else "enable"
    service = f" -service={shlex.quote(action['ID'])}" if action["Service"] else ""
    # Without -for, an instance's maintenance ends when its service restarts and registers again.
    duration = " -for=2h" if service and verb == "enable" else ""
    return f"svcmesh maint -{verb} -node={shlex.quote(action['Node'])}{service}{duration}"


def _row(result: dict[str, str]) -> tuple[str, ...]:
    return tuple(result[column] or "-" for column in _HEADER)
