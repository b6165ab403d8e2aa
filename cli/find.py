"""`svcmesh find`: anything, by whatever is known of it."""

import shlex
from typing import Final

from cli.client import READER, Client, Json, failing
from cli.errors import CommandError
from cli.flags import command, flag
from cli.output import say
from cli.tables import FORMAT, print_json, print_table

NOTHING_STATUS: Final = 1
_HEADER: Final = ("Kind", "Name", "Node", "Address", "Status", "Why")
_ACTION: Final = "action"


@command(arguments="TEXT", failure_status=2)
def find(
    args: tuple[str, ...],
    client: Client = READER,
    values: bool = flag("Look into the values of keys as well."),
    limit: str = flag("Show so many of each kind, up to 200.", "number", default="20"),
    as_json: bool = FORMAT,
) -> int:
    """Find nodes, services, instances, keys and all else by whatever an alert has of them.

    TEXT is a part of a name, an address, a port, a URL, a DNS name, an id, a tag, metadata such as
    team=shop, what a failing check says, or a part of a key. What is found has all words of it.

    Without servers there is everything but keys, sessions and access control. The exit code is 1 if
    nothing was found, and 2 if the agent could not be asked.
    """
    text = " ".join(args).strip()
    if not text:
        raise CommandError("Expected one argument: what to look for")
    places = "catalog,store,values" if values else "catalog,store"
    with failing("Error looking for it"):
        answer: Json = client.get(
            "/v1/agent/find", [("text", text), ("limit", limit), ("in", places)]
        )
    found = [one for one in answer["Found"] if one["Kind"] != _ACTION]
    actions = [one for one in answer["Found"] if one["Kind"] == _ACTION]
    if as_json:
        print_json(answer)
        return 0 if found or actions else NOTHING_STATUS
    if found:
        print_table(_HEADER, [_row(one) for one in found])
    for one in actions:
        say(f"{one['Name']}: {_command(one)}")
    shown = {kind: sum(one["Kind"] == kind for one in found) for kind in answer["Totals"]}
    for kind, total in answer["Totals"].items():
        if total > shown[kind]:
            say(f"and {total - shown[kind]} more of kind {kind}", err=True)
    if answer["Missing"]:
        say(f"Not looked for among {answer['Missing']}", err=True)
    if not (found or actions):
        say(f"Nothing has {text!r}", err=True)
        return NOTHING_STATUS
    return 0


def _command(action: dict[str, str]) -> str:
    """What starts or ends a maintenance."""
    verb = "disable" if action["Name"].startswith("End") else "enable"
    service = f" -service={shlex.quote(action['ID'])}" if action["Service"] else ""
    return f"svcmesh maint -{verb} -node={shlex.quote(action['Node'])}{service}"


def _row(one: dict[str, str]) -> tuple[str, ...]:
    return tuple(one[column] or "-" for column in _HEADER)
