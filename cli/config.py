"""`svcmesh config`: settings that many proxies of the service mesh share."""

from typing import Final

from cli.client import READER, Client, failing
from cli.errors import CommandError
from cli.flags import flag
from cli.groups import LazyGroup
from cli.inputs import read_file, read_stdin
from cli.output import say
from cli.tables import print_json
from svcmesh.errors import ConfigError
from svcmesh.lib.text_decoding import decoded

PATH: Final = "/v1/config"

config: Final = LazyGroup("config", purpose="Look after settings that many proxies share.")


@config.subcommand("Write an entry", arguments="FILE")
def write(
    args: tuple[str, ...],
    client: Client = READER,
    cas: bool = flag("Write it only if it still has the index of -modify-index."),
    modify_index: int | None = flag("For -cas. 0: it must not be there yet.", "int"),
) -> None:
    """Write a config entry from a file in HCL or JSON, or from standard input (`-`)."""
    if len(args) != 1:
        raise CommandError("Must provide exactly one positional argument to specify the file")
    if modify_index is not None and not cas:
        raise CommandError("Cannot specify -modify-index without -cas!")
    raw = read_stdin() if args[0] == "-" else read_file(args[0])
    entry = _parse(raw)
    name = f"{entry.get('Kind') or entry.get('kind')}/{entry.get('Name') or entry.get('name')}"
    query = f"?cas={modify_index or 0}" if cas else ""
    with failing("Error writing config entry " + name):
        written = client.send("PUT", PATH + query, body=entry)
    if not written:
        raise CommandError(f"Config entry not updated: {name}")
    say(f"Config entry written: {name}")


@config.subcommand("Show an entry")
def read(
    client: Client = READER,
    kind: str | None = flag("Its kind.", required=True),
    name: str | None = flag("Its name.", required=True),
) -> None:
    """Show a config entry."""
    with failing(f"Error reading config entry {kind}/{name}"):
        print_json(client.get(f"{PATH}/{kind}/{name}"))


@config.subcommand("List the entries of a kind")
def list_(client: Client = READER, kind: str | None = flag("The kind.", required=True)) -> None:
    """List the names of all config entries of a kind."""
    with failing(f"Error listing config entries for kind {kind}"):
        for one in client.get(f"{PATH}/{kind}") or ():
            say(one["Name"])


@config.subcommand("Delete an entry")
def delete(
    client: Client = READER,
    kind: str | None = flag("Its kind.", required=True),
    name: str | None = flag("Its name.", required=True),
) -> None:
    """Delete a config entry."""
    with failing(f"Error deleting config entry {kind}/{name}"):
        client.send("DELETE", f"{PATH}/{kind}/{name}")
    say(f"Config entry deleted: {kind}/{name}")


def _parse(raw: bytes) -> dict[str, object]:
    """An entry in HCL or JSON.

    Raises:
        CommandError: It is none.
    """
    from svcmesh.config.files import decode_entry

    try:
        return decode_entry(decoded(raw, "replace"))
    except ConfigError as error:
        raise CommandError(f"Failed to decode config entry input: {error}") from None
