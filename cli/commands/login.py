"""`svcmesh login` and `svcmesh logout`: exchange a JWT for an ACL token, and destroy it."""

from pathlib import Path
from typing import Final

from svcmesh.lib.disk.durable import publish_file
from svcmesh.lib.files import CREDENTIAL_FILE
from svcmesh.lib.golang.formats import os_reason
from svcmesh.lib.text_decoding import decode_text

from ..client import READER, Client, failing
from ..errors import CommandError
from ..flags import command, flag, key_value_pairs
from ..inputs import read_file

AWS_FLAGS: Final = (
    "aws-access-key-id", "aws-auto-bearer-token", "aws-include-entity", "aws-region",
    "aws-secret-access-key", "aws-server-id-header-value", "aws-session-token", "aws-sts-endpoint",
)  # fmt: skip
UNSUPPORTED_FLAGS: Final = dict.fromkeys(
    AWS_FLAGS, "svcmesh has no aws-iam auth method; use a jwt method with -bearer-token-file"
)


@command(unsupported=UNSUPPORTED_FLAGS)
def login(
    client: Client = READER,
    bearer_token_file: str = flag("File that contains the JWT.", "path", required=True),
    meta: tuple[str, ...] = flag(
        "Metadata for the token's description. Can be repeated.", "key=value"
    ),
    method: str = flag("Name of the auth method to log in with.", required=True),
    token_sink_file: str = flag("File to write the token's secret ID to.", "path", required=True),
    type: str | None = flag("Type of the auth method. Only `jwt` is supported."),
) -> None:
    """Exchange a JWT for an ACL token, and write its secret ID to a file.

    A new file is readable only by its owner.
    """
    if type and type != "jwt":
        raise CommandError(f"-type={type} is not supported: only jwt is")
    bearer_token = decode_text(
        read_file(bearer_token_file, limit=CREDENTIAL_FILE), "replace"
    ).strip()
    if not bearer_token:
        raise CommandError(f"No bearer token found in {bearer_token_file}")
    body = {
        "AuthMethod": method,
        "BearerToken": bearer_token,
        "Meta": dict(key_value_pairs("meta", meta)),
    }
    with failing("Error logging in"):
        token = client.send("POST", "/v1/acl/login", body=body)
    try:
        publish_file(Path(token_sink_file), token["SecretID"].encode(), new_mode=0o600)
    except OSError as error:
        raise CommandError(f"Error writing token to file sink: {os_reason(error)}") from None


@command()
def logout(client: Client = READER) -> None:
    """Destroy the ACL token used for this request. It must have been created by a login."""
    with failing("Error destroying token"):
        client.send("POST", "/v1/acl/logout")
