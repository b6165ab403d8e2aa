"""Prints sanitized text for users and raw data for programs.

Names, check output and errors can come from any client or gossip member. In text for users,
terminal control characters are replaced with `?`. This also applies to pipes, which may lead to a
terminal (`ssh`, `grep`, `watch`). Data for programs is printed unchanged.
"""

import os
import sys

import click

from svcmesh.lib.phrases import replace_unprintable


def echo(text: str = "", *, err: bool = False) -> None:
    """Print text with control characters replaced, to standard output or standard error."""
    click.echo(replace_unprintable(text.replace("\r\n", "\n")).encode(), err=err)


def echo_lines(*lines: str) -> None:
    """Print each string as exactly one line, so that a line break in a name cannot forge a line."""
    echo("\n".join(replace_unprintable(line, keep="\t") for line in lines))


def uses_color() -> bool:
    """Return True if standard output is a terminal that should get colors."""
    is_wanted = not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
    return is_wanted and sys.stdout.isatty()


def print_raw(content: bytes) -> None:
    """Print `content` and a newline, sanitized only if standard output is a terminal."""
    if sys.stdout.isatty():
        echo(content.decode(errors="surrogateescape"))
    else:
        click.echo(content)
