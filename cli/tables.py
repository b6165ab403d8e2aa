"""Table and JSON output. Tables are plain columns in a pipe, and colored on a terminal."""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import click

from svcmesh.lib.phrases import replace_unprintable

from .errors import CommandError
from .flag_type import Flag
from .output import print_raw, uses_color

FORMATS: Final = ("pretty", "json")

STYLES: Final[Mapping[str, Mapping[str, Any]]] = {
    "alive": {"fg": "green"},
    "passing": {"fg": "green"},
    "warning": {"fg": "yellow"},
    "leaving": {"fg": "yellow"},
    "failed": {"fg": "red", "bold": True},
    "critical": {"fg": "red", "bold": True},
    "left": {"dim": True},
}
"""The arguments of `click.style` for cells that contain a member or check status."""


def table(header: Sequence[str], rows: Sequence[Sequence[str]], *, has_color: bool = False) -> str:
    """Return columns separated by two spaces. The last column is not padded."""
    lines = [[replace_unprintable(cell, keep="") for cell in row] for row in (header, *rows)]
    widths = [max(len(line[column]) for line in lines) for column in range(len(header) - 1)]

    def styled(cell: str) -> str:
        return click.style(cell, **STYLES[cell]) if has_color and cell in STYLES else cell

    def joined(line: Sequence[str]) -> str:
        padded = (
            styled(cell) + " " * (w - len(cell)) for cell, w in zip(line, widths, strict=False)
        )
        return "  ".join([*padded, styled(line[-1])])

    heading, *body = map(joined, lines)
    return "\n".join([click.style(heading, bold=True) if has_color else heading, *body]).rstrip()


def print_table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table, in color on a terminal and as plain columns otherwise."""
    # Not `echo`, which would replace the color codes. `table` has sanitized the cells.
    click.echo(table(header, rows, has_color=uses_color()).encode())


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
