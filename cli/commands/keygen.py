"""`svcmesh keygen`: generates a gossip encryption key."""

import base64
import secrets
from typing import Final

import click

from ..flags import command

KEY_BYTES: Final = 32


@command()
def keygen(args: tuple[str, ...]) -> None:
    """Generate a random 32-byte gossip encryption key, in base64 for the `encrypt` setting."""
    click.echo(base64.b64encode(secrets.token_bytes(KEY_BYTES)))
