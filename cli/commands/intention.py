"""`svcmesh intention`: manages intentions, which allow or deny connections between services."""

from typing import Final
from uuid import UUID

from svcmesh.lib.json_text import parse_json
from svcmesh.lib.phrases import format_count

from ..arguments import Arguments
from ..client import READER, Client, Json, failing
from ..errors import ApiError, CommandError
from ..flags import flag, key_value_pairs, reject_empty_arguments
from ..groups import LazyGroup
from ..inputs import read_file, read_stdin
from ..output import echo, echo_lines
from ..tables import FORMAT, print_table, show
from ..times import age

PATH: Final = "/v1/connect/intentions"
PAIR: Final = Arguments("SRC DST", literal_max=2)

intention: Final = LazyGroup(
    "intention", purpose="Manage intentions, which allow or deny connections between services."
)


@intention.subcommand("Create an intention", arguments=PAIR._replace(usage="SRC DST | FILE..."))
def create(
    args: tuple[str, ...],
    client: Client = READER,
    allow: bool = flag("Allow connections from SRC to DST. This is the default."),
    deny: bool = flag("Deny connections from SRC to DST."),
    description: str | None = flag("Description of the intention."),
    file: bool = flag("Read whole intentions from JSON files. `-` is standard input."),
    meta: tuple[str, ...] = flag("Metadata for the intention. Can be repeated.", "key=value"),
    replace: bool = flag("Replace an existing intention for SRC and DST."),
) -> None:
    """Create an intention that allows or denies connections from SRC to DST.

    `*` matches every service.
    """
    if file:
        if not args:
            raise CommandError("-file needs at least one FILE")
        if allow or deny or description or meta:
            raise CommandError("-file cannot be combined with -allow, -deny, -description or -meta")
        for fields in [*map(_read_intention, args)]:
            _create(client, fields, replace=replace)
        return
    source, destination = _pair(args)
    body = {
        "SourceName": source,
        "DestinationName": destination,
        "Action": _action(allow=allow, deny=deny),
        "Description": description or "",
        "Meta": dict(key_value_pairs("meta", meta)),
    }
    _create(client, body, replace=replace)


def _read_intention(path: str) -> dict[str, Json]:
    try:
        fields = parse_json(read_stdin() if path == "-" else read_file(path, failure="Error: "))
    except ValueError as error:
        raise CommandError(f"Error: {path}: {error}") from None
    if not isinstance(fields, dict):
        raise CommandError(f"Error: {path}: expected a JSON object")
    # An exported intention has an ID, but the servers assign their own.
    return {name: value for name, value in fields.items() if name.lower() != "id"}


def _create(client: Client, body: dict[str, Json], *, replace: bool) -> None:
    fields = {name.lower(): str(value) for name, value in body.items()}
    source, destination, action = (
        fields.get(name, "") for name in ("sourcename", "destinationname", "action")
    )
    detail = f'Error creating intention "{source} => {destination} ({action})"'
    with failing(detail):
        if replace:
            query = [("source", source), ("destination", destination)]
            client.send("PUT", f"{PATH}/exact", query, body)
        else:
            client.send("POST", PATH, body=body)
    if not replace:
        echo(f"Created: {source} => {destination} ({action})")


@intention.subcommand("Check whether a connection is allowed", arguments=PAIR, failure_status=2)
def check(args: tuple[str, ...], client: Client = READER) -> int:
    """Check whether the service SRC is allowed to connect to DST.

    The exit code is 0 if it is allowed, 1 if it is denied, and 2 if the agent could not be queried.
    """
    source, destination = _pair(args)
    with failing("Error checking the connection"):
        found = client.get(f"{PATH}/check", [("source", source), ("destination", destination)])
    echo("Allowed" if found["Allowed"] else "Denied")
    return 0 if found["Allowed"] else 1


@intention.subcommand("List the intentions that match a service", arguments="NAME")
def match(
    args: tuple[str, ...],
    client: Client = READER,
    destination: bool = flag("Match NAME as the destination. This is the default."),
    source: bool = flag("Match NAME as the source."),
) -> None:
    """List the intentions that match a service, highest precedence first."""
    if len(args) != 1:
        raise CommandError("Error: command requires exactly one argument: source or destination")
    if source and destination:
        raise CommandError("Only one of -source or -destination may be specified.")
    by = "source" if source else "destination"
    with failing("Error matching the connection"):
        found = client.get(f"{PATH}/match", [("by", by), ("name", args[0])])
    for entry in next(iter(found.values()), None) or ():
        echo_lines(_line(entry))


@intention.subcommand("Show an intention", arguments="SRC DST | ID")
def get(args: tuple[str, ...], client: Client = READER) -> None:
    """Show an intention, selected by source and destination or by ID."""
    entry = _find(client, args)
    rows = [
        ("Source", entry["SourceName"]),
        ("Destination", entry["DestinationName"]),
        *((name, entry.get(name)) for name in ("Action", "Description", "ID")),
        *((f"Meta[{key}]", value) for key, value in sorted((entry.get("Meta") or {}).items())),
        ("Created At", entry.get("CreatedAt")),
    ]
    for label, value in rows:
        if value:
            echo_lines(f"{label + ':':<13} {value}")


@intention.subcommand("List all intentions")
def list_(client: Client = READER, as_json: bool = FORMAT) -> None:
    """List all intentions, highest precedence first."""
    with failing("Failed to retrieve the intentions list"):
        found = client.get(PATH)
    client.warn_of_acls("intention:read", is_empty=not found)
    show(found, _print, as_json=as_json)


@intention.subcommand("Delete an intention", arguments="SRC DST | ID")
def delete(args: tuple[str, ...], client: Client = READER) -> None:
    """Delete an intention, selected by source and destination or by ID."""
    entry = _find(client, args)
    with failing("Error deleting the intention"):
        # In Consul, an intention from a config entry has no ID.
        names = [("source", entry["SourceName"]), ("destination", entry["DestinationName"])]
        client.send("DELETE", f"{PATH}/{entry.get('ID', 'exact')}", () if "ID" in entry else names)
    echo("Intention deleted.")


@intention.subcommand("List observed connections between services")
def seen(client: Client = READER, as_json: bool = FORMAT) -> None:
    """List the allowed and denied connections that sidecars reported in the last 7 days."""
    with failing("Error retrieving observed connections"):
        show(client.get(f"{PATH}/seen"), _print_seen, as_json=as_json)


@intention.subcommand(
    "Preview which connections an intention would deny", name="try", arguments=PAIR
)
def try_(
    args: tuple[str, ...],
    client: Client = READER,
    allow: bool = flag("Preview an allow intention. This is the default."),
    deny: bool = flag("Preview a deny intention."),
) -> int:
    """List the connections observed in the last 7 days that a new intention would deny.

    Intentions apply in all datacenters of the mesh, so all are asked unless -datacenter is given.
    Nothing is changed. The exit code is 2 if any connection would be denied, and otherwise 1 if a
    datacenter could not be asked.
    """
    source, destination = _pair(args)
    query = [("source", source), ("destination", destination)]
    query.append(("action", _action(allow=allow, deny=deny)))
    with failing("Error previewing the intention"):
        found = {"": client.get(f"{PATH}/seen", query)}
        others = [] if client.datacenter else _other_datacenters(client)
        trust_domain = _trust_domain(client) if others else ""
    errors = []
    for name in others:
        try:
            # A federated datacenter with its own CA has its own intentions too.
            if _trust_domain(client, ("dc", name)) in (trust_domain, ""):
                found[name] = client.get(f"{PATH}/seen", [*query, ("dc", name)])
        except ApiError as error:
            errors.append(f"Error previewing the intention in datacenter {name}: {error}")
    for name, pairs in found.items():
        if pairs:
            echo(f"This would deny in datacenter {name}:" if name else "This would deny:")
            _print_seen(pairs)
    for text in errors:
        echo(text, err=True)
    if any(found.values()):
        return 2
    if errors:
        return 1
    echo("This would deny no connection observed in the last 7 days")
    return 0


def _other_datacenters(client: Client) -> list[str]:
    # The agent's own datacenter is listed first.
    return [*client.get("/v1/catalog/datacenters")[1:]]


def _trust_domain(client: Client, *query: tuple[str, str]) -> str:
    return str(client.get("/v1/connect/ca/roots", query).get("TrustDomain", ""))


def _print(found: Json) -> None:
    columns = ("ID", "SourceName", "Action", "DestinationName", "Precedence")
    rows = [tuple(str(entry.get(name, "")) for name in columns) for entry in found]
    print_table(("ID", "Source", "Action", "Destination", "Precedence"), rows)


def _print_seen(found: Json) -> None:
    for pair in found:
        _print_seen_pair(pair)


def _print_seen_pair(pair: Json) -> None:
    line = f"{pair['Source'] or '(unknown)'} => {pair['Destination']}"
    if pair["Calls"]:
        line += f"  {format_count(pair['Calls'], 'connection')}, last {age(pair['Last'])} ago"
    echo_lines(line)
    for denial in pair["Refused"]:
        echo_lines(f"  {describe_denial(denial)}")


def describe_denial(denial: Json) -> str:
    """Return a line that says how many connections were denied, by which node, when and why."""
    reason = denial["Why"]
    detail = f"intention {reason}" if is_id(reason) else reason or "no intention allows it"
    return (
        f"{format_count(denial['Count'], 'connection')} denied by {denial['By']}, last "
        f"{age(denial['Last'])} ago, from {denial['From']}: {detail}"
    )


def is_id(text: str) -> bool:
    """Return whether a denial reason is an intention ID (a canonical UUID)."""
    try:
        return str(UUID(text)) == text
    except ValueError:
        return False


def _find(client: Client, args: tuple[str, ...]) -> Json:
    """Return the intention that `args` selects: an ID, or a source and a destination.

    Raises:
        CommandError: The arguments are invalid, or no intention matches.
    """
    if len(args) not in (1, 2):
        raise CommandError(
            "Error: command requires an intention's ID, or two services: src and dst"
        )
    wanted = args[0].lower() if len(args) == 1 else _pair(args)
    with failing("Error"):
        found = client.get(PATH)
    # Names are case-insensitive, but an exact match takes precedence.
    for normalize in str, str.lower:
        for entry in found:
            names = [normalize(entry["SourceName"]), normalize(entry["DestinationName"])]
            if wanted == entry.get("ID") or (len(args) > 1 and names == [*map(normalize, wanted)]):
                return entry
    which = f"ID {wanted!r}"
    if len(args) > 1:
        which = f'source "{wanted[0]}" and destination "{wanted[1]}"'
    raise CommandError(f"Error: Intention with {which} not found.")


def _pair(args: tuple[str, ...]) -> tuple[str, str]:
    reject_empty_arguments(args, "Service name")
    # A name can start with its partition and namespace, of which only `default` exists.
    match [name.removeprefix("default/").removeprefix("default/") for name in args]:
        case (source, destination):
            return source, destination
        case _:
            raise CommandError("Error: command requires exactly two arguments: src and dst")


def _action(*, allow: bool, deny: bool) -> str:
    if allow and deny:
        raise CommandError("Only one of -allow or -deny may be specified.")
    return "deny" if deny else "allow"


def _line(entry: Json) -> str:
    return f"{entry['SourceName']} => {entry['DestinationName']} ({entry.get('Action', 'L7')})"
