"""`svcmesh services`: register services at an agent, and withdraw them."""

import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cli.client import READER, Client, failing, refuse_elsewhere
from cli.errors import ApiError, CommandError
from cli.flags import flag, key_value_pairs, reject_empty
from cli.groups import LazyGroup
from cli.inputs import read_stdin
from cli.output import say
from svcmesh.lib.golang.urls import path_segment

if TYPE_CHECKING:
    from svcmesh.services.definitions.services import ServiceDefinition

STDIN: Final = "-"
"""In place of a file: standard input, as JSON. Consul's tool has no such thing."""

services: Final = LazyGroup(
    "services",
    purpose="Register services at the local agent. `svcmesh catalog` knows those of the cluster.",
)


@services.subcommand("Register services at an agent", arguments="[FILE...]")
def register(
    args: tuple[str, ...],
    client: Client = READER,
    address: str | None = flag("Address of the service. Default: the node's."),
    id: str | None = flag("Id of the instance. Default: the name."),
    meta: tuple[str, ...] = flag("Metadata. Can be repeated.", "key=value"),
    name: str | None = flag("Name of the service."),
    port: int | None = flag("Port of the service.", "int"),
    tag: tuple[str, ...] = flag("Tag of the service. Can be repeated."),
    tagged_address: tuple[str, ...] = flag("Tagged address. Can be repeated.", "key=address:port"),
) -> None:
    """Register services at an agent, by configuration files or by flags; `-` is standard input.

    The agent keeps them until they are deregistered.
    """
    if not args and not name:
        raise CommandError("Service registration requires at least one argument or flags.")
    if args and any((address, id, meta, name, port, tag, tagged_address)):
        raise CommandError("Service registration requires arguments or -id, not both.")
    refuse_elsewhere(client)
    bodies: list[tuple[str, dict[str, object]]]
    if args:
        bodies = [(one.name, _body(one)) for one in _load(args)]
    else:
        tagged = {
            key: _address_and_port(value)
            for key, value in key_value_pairs("tagged-address", tagged_address)
        }
        body: dict[str, object] = {
            "ID": id or "",
            "Name": name,
            "Tags": list(tag),
            "Port": port or 0,
            "Address": address or "",
            "TaggedAddresses": tagged,
            "Meta": dict(key_value_pairs("meta", meta)),
        }
        bodies = [(str(name), body)]
    for service, body in bodies:
        with failing(f'Error registering service "{service}"'):
            client.send("PUT", "/v1/agent/service/register", body=body)
        say(f"Registered service: {service}")


@services.subcommand("Deregister services at an agent", arguments="[FILE...]")
def deregister(
    args: tuple[str, ...],
    client: Client = READER,
    id: str | None = flag("Id of the instance to deregister."),
    node: str | None = flag("With -id: the node that it is on, instead of the agent's.", "name"),
) -> None:
    """Deregister services at an agent, by the files that registered them or by id."""
    reject_empty(node=node)
    if not args and not id:
        raise CommandError("Service deregistration requires at least one argument or -id.")
    if args and id:
        raise CommandError("Service deregistration requires arguments or -id, not both.")
    if node:
        if not id:
            raise CommandError("-node requires -id.")
        with failing(f'Error deregistering service "{id}"'):
            client.send("PUT", f"/v1/node/deregister/{path_segment(node)}", [("service", id)])
        say(f"Deregistered service: {id} on {node}")
        return
    refuse_elsewhere(client)
    ids = [one.id for one in _load(args)] if args else [str(id)]
    for service_id in ids:
        _deregister(client, service_id)


def _deregister(client: Client, service_id: str) -> None:
    # An id may be `..`, which would mean something in a path.
    escaped = path_segment(service_id)
    elsewhere = _elsewhere(client, escaped, service_id)
    with failing(f'Error deregistering service "{service_id}"'):
        client.send("PUT", f"/v1/agent/service/deregister/{escaped}")
    say(f"Deregistered service: {service_id}")
    if elsewhere:
        # Consul's tool leaves it at that.
        text = f"This agent had none. There is one on {', '.join(elsewhere)}: add -node=NAME."
        say(text, err=True)


def _elsewhere(client: Client, escaped: str, service_id: str) -> list[str]:
    """The nodes that have an instance of this id, if the agent that is asked has none."""
    try:
        found = client.get(f"/v1/agent/why/service/{escaped}")
    except ApiError:
        return []  # there is none at all, or we may not know
    nodes = [one["Node"] for one in found["Instances"] if one["ServiceID"] == service_id]
    return [] if found["AskedOf"] in nodes else nodes


def _load(files: tuple[str, ...]) -> "tuple[ServiceDefinition, ...]":
    # Imported here: registering by flags does without.
    from svcmesh.config.loading import load_services
    from svcmesh.errors import ConfigError

    with ExitStack() as cleanup:
        kept = _stdin_as_file(cleanup) if STDIN in files else None
        try:
            found = load_services([kept if kept and file == STDIN else file for file in files])
        except ConfigError as error:
            text = str(error).replace(str(kept), "standard input") if kept else str(error)
            raise CommandError(f"Error: {text}") from None
    if not found:
        say(f"No service is defined in {' '.join(files)}", err=True)
    return found


def _stdin_as_file(cleanup: ExitStack) -> Path:
    try:
        file = Path(cleanup.enter_context(tempfile.TemporaryDirectory()), "stdin.json")
        file.write_bytes(read_stdin())
    except OSError as error:
        text = f"Error writing standard input to a temporary file: {error.strerror}"
        raise CommandError(text) from None
    return file


def _body(definition: "ServiceDefinition") -> dict[str, object]:
    from svcmesh.services.definitions.services import definition_to_json

    return definition_to_json(definition)


def _address_and_port(text: str) -> dict[str, object]:
    host, colon, port = text.rpartition(":")
    if not colon:
        raise CommandError(f"Invalid Tagged Address: address {text}: missing port in address")
    if not port.isdecimal():
        raise CommandError(f"Invalid Tagged Address: address {text}: invalid port")
    return {"Address": host.removeprefix("[").removesuffix("]"), "Port": int(port)}
