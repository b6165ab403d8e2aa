"""`svcmesh login` and `svcmesh logout`: a JWT is traded for a token."""

from pathlib import Path

from cli.client import READER, Client, failing
from cli.errors import CommandError
from cli.flags import command, flag, key_value_pairs
from cli.inputs import read_file
from svcmesh.lib.disk.durable import publish_file
from svcmesh.lib.files import CREDENTIAL_FILE
from svcmesh.lib.golang.formats import os_reason
from svcmesh.lib.text_decoding import decoded


@command()
def login(
    client: Client = READER,
    bearer_token_file: str = flag("File with the JWT.", "path", required=True),
    meta: tuple[str, ...] = flag("For the token's description. Repeatable.", "key=value"),
    method: str = flag("The auth method that takes the JWT.", required=True),
    token_sink_file: str = flag("Where the secret is written to.", "path", required=True),
) -> None:
    """Trade a JWT for a token, whose secret ends up in a file that only you can read."""
    shown = decoded(read_file(bearer_token_file, limit=CREDENTIAL_FILE), "replace").strip()
    if not shown:
        raise CommandError(f"No bearer token found in {bearer_token_file}")
    body = {
        "AuthMethod": method,
        "BearerToken": shown,
        "Meta": dict(key_value_pairs("meta", meta)),
    }
    with failing("Error logging in"):
        made = client.send("POST", "/v1/acl/login", body=body)
    try:
        publish_file(Path(token_sink_file), made["SecretID"].encode(), new_mode=0o600)
    except OSError as error:
        raise CommandError(f"Error writing token to file sink: {os_reason(error)}") from None


@command()
def logout(client: Client = READER) -> None:
    """End the token that this command uses; it must be one that a login has made."""
    with failing("Error destroying token"):
        client.send("POST", "/v1/acl/logout")
