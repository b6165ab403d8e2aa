"""`svcmesh keygen`: generates a gossip encryption key."""

import base64
import secrets
from typing import Final

import click

from ..arguments import IGNORED
from ..flags import command

KEY_BYTES: Final = 32


@command(arguments=IGNORED)
def keygen() -> None:
    """Generate a random 32-byte gossip encryption key, in base64 for the `encrypt` setting."""
    click.echo(generate_key())


def generate_key() -> str:
    return base64.b64encode(secrets.token_bytes(KEY_BYTES)).decode()
