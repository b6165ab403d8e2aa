"""Tables: plain columns for programs and `awk`, with colours where a person looks on."""

import json
import os
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

from cli.errors import CommandError
from cli.flags import Flag
from cli.output import hand_over, say
from svcmesh.lib.phrases import harmless

FORMATS: Final = ("pretty", "json")

STYLES: Final = {
    "alive": "green", "passing": "green", "failed": "bold red", "critical": "bold red",
    "warning": "yellow", "leaving": "yellow", "left": "dim",
}  # fmt: skip
"""Colours of cells that are a state."""


def table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Lay out columns, two spaces apart; the last one is not padded."""
    lines = [header, *([harmless(cell, keep="") for cell in row] for row in rows)]
    widths = [max(len(line[column]) for line in lines) for column in range(len(header) - 1)]
    return "\n".join(
        "  ".join([*(cell.ljust(w) for cell, w in zip(line, widths, strict=False)), line[-1]])
        for line in lines
    ).rstrip()


def print_table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print columns: in colours on a terminal, else as `table` lays them out."""
    if not sys.stdout.isatty() or os.environ.get("TERM") == "dumb":
        say(table(header, rows))
        return
    # Imported here: it takes as long as everything else, and only a person waits for it.
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    grid = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="bold")
    for name in header:
        grid.add_column(name, overflow="fold")
    for row in rows:
        grid.add_row(*(Text(harmless(cell, keep=""), style=STYLES.get(cell, "")) for cell in row))
    Console(highlight=False).print(grid)


def _is_json(output_format: str) -> bool:
    if output_format not in FORMATS:
        raise CommandError(
            f"Invalid format: {output_format}. Valid formats are: {', '.join(FORMATS)}"
        )
    return output_format == "json"


FORMAT: Final[Any] = Flag(
    "format",
    fills="as_json",
    metavar="|".join(FORMATS),
    parse=_is_json,
    default=FORMATS[0],
    help="Output format.",
)
"""The default of a command's parameter `as_json`."""


def pretty_json(value: object, *, indent: int | str = 4) -> str:
    """JSON as the API's `?pretty` gives it."""
    return json.dumps(value, indent=indent, ensure_ascii=False)


def print_json(value: object, *, indent: int | str = 4) -> None:
    """Print JSON, for programs."""
    # Bytes that are no UTF-8 are spelt as JSON spells anything: every reader takes that.
    hand_over(pretty_json(value, indent=indent).encode(errors="backslashreplace"))


def show(found: object, tell: Callable[[Any], None], *, as_json: bool) -> None:
    """Print what the agent answers: as JSON, or as `tell` says it to people."""
    if as_json:
        print_json(found)
    else:
        tell(found)


def compact_json(value: object) -> str:
    """JSON on one line."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)
