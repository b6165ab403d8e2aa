"""What commands print: texts for people, and what programs read.

Names, outputs of checks and errors come from whoever can register something or join the pool. To
people what would steer a terminal is shown as `?`, also through a pipe: there may be a terminal
behind it, as with `ssh`, `grep` or `watch`. Programs get everything as it is.
"""

import sys

import click

from svcmesh.lib.phrases import harmless


def say(text: str = "", *, err: bool = False) -> None:
    """Print lines for people, to standard output or standard error."""
    click.echo(harmless(text.replace("\r\n", "\n")).encode(), err=err)


def hand_over(content: bytes) -> None:
    """Print what programs read, byte for byte; on a terminal it is for people, too."""
    if sys.stdout.isatty():
        say(content.decode(errors="surrogateescape"))
    else:
        click.echo(content)
