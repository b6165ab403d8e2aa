"""Table and JSON output. Tables are plain columns in a pipe, and colored on a terminal."""

import json
import os
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

from svcmesh.lib.phrases import replace_unprintable

from .errors import CommandError
from .flags import Flag
from .output import echo, print_raw

FORMATS: Final = ("pretty", "json")

STYLES: Final = {
    "alive": "green", "passing": "green", "failed": "bold red", "critical": "bold red",
    "warning": "yellow", "leaving": "yellow", "left": "dim",
}  # fmt: skip
"""Styles for cells that contain a member or check status."""


def table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return columns separated by two spaces. The last column is not padded."""
    lines = [header, *([replace_unprintable(cell, keep="") for cell in row] for row in rows)]
    widths = [max(len(line[column]) for line in lines) for column in range(len(header) - 1)]
    return "\n".join(
        "  ".join([*(cell.ljust(w) for cell, w in zip(line, widths, strict=False)), line[-1]])
        for line in lines
    ).rstrip()


def print_table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table, in color on a terminal and as plain columns otherwise."""
    if not sys.stdout.isatty() or os.environ.get("TERM") == "dumb":
        echo(table(header, rows))
        return
    # Lazy import: rich would double the startup time, and is only needed on a terminal.
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    grid = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="bold")
    for name in header:
        grid.add_column(name, overflow="fold")
    for row in rows:
        grid.add_row(
            *(Text(replace_unprintable(cell, keep=""), style=STYLES.get(cell, "")) for cell in row)
        )
    Console(highlight=False).print(grid)


def _is_json(output_format: str) -> bool:
    if output_format.lower() not in FORMATS:
        raise CommandError(
            f"Invalid format: {output_format}. Valid formats are: {', '.join(FORMATS)}"
        )
    return output_format.lower() == "json"


FORMAT: Final[Any] = Flag(
    "format",
    fills="as_json",
    metavar="|".join(FORMATS),
    parse=_is_json,
    default=FORMATS[0],
    help="Output format.",
)
"""Parameter default that adds the `-format` flag and sets a command's `as_json`."""


def pretty_json(value: object, *, indent: int | str = 4) -> str:
    """Return indented JSON, like the API's `?pretty`."""
    return json.dumps(value, indent=indent, ensure_ascii=False)


def print_json(value: object, *, indent: int | str = 4) -> None:
    """Print `value` as indented JSON."""
    # Bytes that are not valid UTF-8 become JSON escapes, which every parser accepts.
    print_raw(pretty_json(value, indent=indent).encode(errors="backslashreplace"))


def show(found: object, print_pretty: Callable[[Any], None], *, as_json: bool) -> None:
    """Print a response as JSON if `as_json` is set, and otherwise with `print_pretty`."""
    if as_json:
        print_json(found)
    else:
        print_pretty(found)


def compact_json(value: object) -> str:
    """Return JSON on one line, without spaces."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)
