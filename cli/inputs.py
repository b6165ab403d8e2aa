"""Values on the command line that may be in a file or come by standard input."""

import sys
from pathlib import Path

from cli.errors import CommandError
from svcmesh.lib.files import CONFIG_FILE, FileLimit, read_limited, read_stream
from svcmesh.lib.golang.formats import os_reason


def read_input(text: str, *, failure: str, limit: FileLimit = CONFIG_FILE) -> bytes:
    """The data itself, that of a file (`@FILE`), or standard input (`-`).

    Raises:
        CommandError: The input cannot be read or exceeds `limit`; `failure` begins the text.
    """
    if text == "-":
        return read_stdin(limit)
    if not text.startswith("@"):
        return text.encode(errors="surrogateescape")
    return read_file(text[1:], failure=f"{failure} Failed to read file: ", limit=limit)


def read_stdin(limit: FileLimit = CONFIG_FILE) -> bytes:
    """Everything that comes by standard input.

    Raises:
        CommandError: It is closed, cannot be read, or exceeds `limit`.
    """
    if sys.stdin is None:
        raise CommandError("standard input is closed")
    try:
        return read_stream(sys.stdin.buffer, limit)
    except OSError as error:
        raise CommandError(f"Failed to read standard input: {os_reason(error)}") from None


def read_file(path: str | Path, *, failure: str = "", limit: FileLimit = CONFIG_FILE) -> bytes:
    """What a file holds.

    Raises:
        CommandError: It cannot be read or exceeds `limit`; `failure` begins the text.
    """
    try:
        return read_limited(path, limit)
    except OSError as error:
        raise CommandError(f"{failure}open {path}: {os_reason(error)}") from None
