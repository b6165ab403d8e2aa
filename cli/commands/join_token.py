"""`svcmesh join-token`: manages the tokens with which `svcmesh init` joins a cluster."""

from typing import Final

from svcmesh.acl.join_tokens import ID, JoinToken

from ..client import READER, Client, Json, failing
from ..errors import CommandError
from ..flags import flag, only_argument
from ..groups import LazyGroup
from ..manual import expand_manual_paths
from ..output import echo
from ..tables import FORMAT, print_table, show
from ..times import age_s, parse_timestamp

PATH: Final = "/v1/acl/join-token"

join_token: Final = LazyGroup(
    "join-token", purpose="Manage the tokens with which `svcmesh init` adds hosts to the cluster."
)


@join_token.subcommand("Create a join token")
def create(
    client: Client = READER,
    role: str = flag(
        "Role of the hosts that use the token. A server or datacenter token gives full control "
        "of all datacenters.",
        "client|server|datacenter",
        required=True,
    ),
    ttl: float | None = flag(
        "How long the token can be used, or 0 for no limit. Default: 24h for a client, else 1h."
    ),
    ephemeral: bool = flag(
        "For autoscaled clients. A host leaves the cluster when it shuts down, a new host can take "
        "the name of one that is gone, and after a day its agent token is deleted."
    ),
    description: str | None = flag("Text to show in the list of join tokens."),
) -> None:
    """Create a join token and print it. Any number of hosts can use it until it expires."""
    body: dict[str, object] = {"Role": role, "Ephemeral": ephemeral, "Description": description}
    if ttl is not None:
        body["TTL"] = round(ttl * 1e9)
    with failing("Error creating the join token"):
        created = client.send("PUT", PATH, body=body)
    for warning in created["Warnings"]:
        echo(f"Warning: {expand_manual_paths(warning)}", err=True)
    echo(created["Token"])


@join_token.subcommand("List join tokens")
def list_(client: Client = READER, as_json: bool = FORMAT) -> None:
    """List the join tokens without their secrets. An expired token stays listed for a week."""
    with failing("Error listing the join tokens"):
        found = client.get(f"{PATH}s")
    show(found, _print_all, as_json=as_json)


@join_token.subcommand("Revoke a join token", arguments="ID")
def revoke(args: tuple[str, ...], client: Client = READER) -> None:
    """Revoke a join token. Hosts that have joined with it are not affected."""
    id_ = only_argument(args, "ID")
    if not ID.fullmatch(id_.lower()):
        try:
            # If a whole token was given, send only its ID, because request paths are logged.
            id_ = JoinToken.parse(id_).id
        except ValueError:
            raise CommandError("ID: expected 8 digits from `svcmesh join-token list`") from None
    with failing("Error revoking the join token"):
        client.send("DELETE", f"{PATH}/{id_}")
    echo(f"Revoked join token {id_}")


def _print_all(found: list[dict[str, Json]]) -> None:
    rows = [
        (
            token["ID"],
            token["Role"] + (" (ephemeral)" if token["Ephemeral"] else ""),
            "invalid (CA rotated)"
            if token.get("Invalidated")
            else _expiry(token["ExpirationTime"]),
            token["Description"],
        )
        for token in found
    ]
    print_table(("ID", "Role", "Expires", "Description"), rows)


def _expiry(timestamp: str | None) -> str:
    if timestamp is None:
        return "never"
    shown = f"{parse_timestamp(timestamp):%Y-%m-%d %H:%M:%S}"
    return f"{shown} (expired)" if age_s(timestamp) >= 0 else shown
