"""`svcmesh services`: registers and deregisters services with an agent."""

from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

from svcmesh.lib.golang.urls import path_segment
from svcmesh.lib.phrases import join_truncated

from ..client import READER, Client, failing, require_local_datacenter
from ..errors import ApiError, CommandError
from ..flags import flag, key_value_pairs, reject_empty, reject_empty_arguments
from ..groups import LazyGroup
from ..inputs import read_stdin
from ..output import echo
from ..tables import FORMAT, print_json
from .peering import NO_PEERING

if TYPE_CHECKING:
    from svcmesh.services.definitions.services import ServiceDefinition

INSTANCES_SHOWN: Final = 5
STDIN: Final = "-"
"""The file name that reads JSON from standard input. Consul's CLI does not support this."""

services: Final = LazyGroup(
    "services",
    purpose="Manage the local agent's services. To list all services, use `svcmesh catalog`.",
    unsupported=dict.fromkeys(("export", "imported-services"), NO_PEERING),
)


@services.subcommand("Register services with an agent", arguments="[FILE...]")
def register(
    args: tuple[str, ...],
    client: Client = READER,
    address: str | None = flag("Address of the service. Default: the node's address."),
    id: str | None = flag("ID of the instance. Default: the service name."),
    meta: tuple[str, ...] = flag("Metadata. Can be repeated.", "key=value"),
    name: str | None = flag("Name of the service."),
    port: int | None = flag("Port of the service.", "int"),
    socket: str | None = flag("Unix socket of the service, instead of -address and -port.", "path"),
    tag: tuple[str, ...] = flag("Tag of the service. Can be repeated."),
    tagged_address: tuple[str, ...] = flag("Tagged address. Can be repeated.", "key=address:port"),
) -> None:
    """Register services with an agent, from configuration files or flags.

    A FILE of `-` reads JSON from standard input. The agent persists the services until they are
    deregistered.
    """
    reject_empty_arguments(args, "FILE")
    if not args and not name:
        raise CommandError("Service registration requires at least one argument or flags.")
    if args and any((address, id, meta, name, port, socket, tag, tagged_address)):
        raise CommandError("Service registration requires arguments or -id, not both.")
    if socket and (address or port):
        raise CommandError("-socket cannot be combined with -address or -port")
    require_local_datacenter(client)
    bodies: list[tuple[str, dict[str, object]]]
    if args:
        bodies = [(definition.name, _body(definition)) for definition in _load(args)]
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
        if socket:
            body["SocketPath"] = socket
        bodies = [(str(name), body)]
    for service, body in bodies:
        with failing(f'Error registering service "{service}"'):
            client.send("PUT", "/v1/agent/service/register", body=body)
        echo(f"Registered service: {service}")


@services.subcommand("Deregister services from an agent", arguments="[FILE...]")
def deregister(
    args: tuple[str, ...],
    client: Client = READER,
    id: str | None = flag("ID of the instance to deregister."),
    node: str | None = flag(
        "Deregister from this node instead of the agent's. Requires -id.", "name"
    ),
) -> None:
    """Deregister services from an agent, by ID or by the files that define them."""
    reject_empty(node=node)
    reject_empty_arguments(args, "FILE")
    if not args and not id:
        raise CommandError("Service deregistration requires at least one argument or -id.")
    if args and id:
        raise CommandError("Service deregistration requires arguments or -id, not both.")
    if node:
        if not id:
            raise CommandError("-node requires -id.")
        with failing(f'Error deregistering service "{id}"'):
            client.send("PUT", f"/v1/node/deregister/{path_segment(node)}", [("service", id)])
        echo(f"Deregistered service: {id} on {node}")
        return
    require_local_datacenter(client)
    ids = [definition.id for definition in _load(args)] if args else [str(id)]
    errors = []
    for service_id in ids:
        try:
            _deregister(client, service_id)
        except CommandError as error:
            # Continue: an agent with a full disk removes each service, but reports an error.
            errors.append(error.text)
    if errors:
        raise CommandError("\n".join(errors))


@services.subcommand("List the services exported to cluster peers")
def exported_services(client: Client = READER, as_json: bool = FORMAT) -> None:
    """List the services exported to cluster peers. A svcmesh cluster has none."""
    with failing("Error reading exported services"):
        found = client.get("/v1/exported-services")
    if as_json:
        print_json(found)
    else:
        echo("\n".join(service["Service"] for service in found) or "No exported services found")


def _deregister(client: Client, service_id: str) -> None:
    # Escape the ID, because a value such as `..` would change the path.
    escaped = path_segment(service_id)
    is_missing = client.is_missing(f"/v1/agent/service/{escaped}")
    with failing(f'Error deregistering service "{service_id}"'):
        client.send("PUT", f"/v1/agent/service/deregister/{escaped}")
    # Standard output and the exit code are the same as in Consul, because scripts rely on them.
    echo(f"Deregistered service: {service_id}")
    if is_missing:
        text = f'Nothing was deregistered: this agent has no service with the ID "{service_id}".'
        echo(f"{text}{_deregistration_hint(client, service_id)}", err=True)


def _deregistration_hint(client: Client, given: str) -> str:
    """Return a "Did you mean" hint with the `-id` and `-node` flags of matching instances.

    An instance matches if its ID or service name is `given`. Return "" if the lookup fails.
    """
    try:
        found = client.get(f"/v1/agent/why/service/{path_segment(given)}")
    except ApiError:
        return ""  # the service does not exist, or the token cannot read it
    flags = [
        f"-id={one['ServiceID']}"
        + ("" if one["Node"] == found["AskedOf"] else f" -node={one['Node']}")
        for one in found["Instances"]
    ]
    return f" Did you mean: {join_truncated(sorted(flags, key=len), INSTANCES_SHOWN)}"


def _load(files: tuple[str, ...]) -> "tuple[ServiceDefinition, ...]":
    # Lazy import: registering with flags does not need it.
    from svcmesh.config.loading import load_services
    from svcmesh.errors import ConfigError

    with ExitStack() as cleanup:
        stdin_file = _stdin_as_file(cleanup) if STDIN in files else None
        try:
            found = load_services(
                [stdin_file if stdin_file and file == STDIN else file for file in files]
            )
        except ConfigError as error:
            text = (
                str(error).replace(str(stdin_file), "standard input") if stdin_file else str(error)
            )
            raise CommandError(f"Error: {text}") from None
    if not found:
        echo(f"No service is defined in {' '.join(files)}", err=True)
    return found


def _stdin_as_file(cleanup: ExitStack) -> Path:
    import tempfile  # slow to import, and rarely needed

    try:
        file = Path(cleanup.enter_context(tempfile.TemporaryDirectory()), "stdin.json")
        file.write_bytes(read_stdin())
    except OSError as error:
        text = f"Error writing standard input to a temporary file: {error.strerror}"
        raise CommandError(text) from None
    return file


def _body(definition: "ServiceDefinition") -> dict[str, object]:
    from svcmesh.services.definitions.services import definition_to_json

    body = definition_to_json(definition)
    if definition.sidecar is not None:
        # The stored form omits the sidecar, which the agent creates from this field.
        connect = body.setdefault("Connect", {})
        assert isinstance(connect, dict)
        connect["SidecarService"] = definition.sidecar
    return body


def _address_and_port(text: str) -> dict[str, object]:
    host, colon, port = text.rpartition(":")
    if not colon:
        raise CommandError(f"Invalid Tagged Address: address {text}: missing port in address")
    if not port.isdecimal():
        raise CommandError(f"Invalid Tagged Address: address {text}: invalid port")
    return {"Address": host.removeprefix("[").removesuffix("]"), "Port": int(port)}
