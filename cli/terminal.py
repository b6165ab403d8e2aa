"""Wraps and colors text for the terminal. In a pipe, text is neither wrapped nor colored."""

import re
import shutil
import sys
from typing import Final, NamedTuple
from unicodedata import combining, east_asian_width

import click

from svcmesh.lib.phrases import replace_unprintable

from .output import uses_color

COLUMNS_MIN: Final = 80


class Line(NamedTuple):
    """One paragraph of output. Long `text` wraps to the column where it starts."""

    text: str = ""
    margin: str = ""
    """The columns to the left of `text`, including their padding."""
    color: str | None = None
    """The color of `margin`."""


def split_steps(advice: str) -> list[str]:
    """Split advice into its sentences if it has numbered steps, so that each step gets a line.

    The agent sends advice as one line, because logs and older commands cannot show more.
    """
    return re.split(r"(?<=\.) (?=[A-Z(])", advice) if " (1) " in advice else [advice]


def print_lines(lines: list[Line]) -> None:
    """Print the lines, with control characters replaced."""
    is_terminal, has_color = sys.stdout.isatty(), uses_color()
    columns = max(shutil.get_terminal_size().columns, COLUMNS_MIN) if is_terminal else None
    for line in lines:
        click.echo(render(line, columns=columns, has_color=has_color).encode())


def render(line: Line, *, columns: int | None, has_color: bool) -> str:
    """Return `line` as text for a terminal of this width, or unwrapped if `columns` is None."""
    margin = replace_unprintable(line.margin, keep="")
    text = replace_unprintable(line.text.replace("\t", " "), keep="")
    if columns is not None:
        text = f"\n{' ' * len(margin)}".join(_wrap(text, columns - len(margin)))
    if has_color and line.color:
        margin = click.style(margin, fg=line.color, bold=True)
    return f"{margin}{text}".rstrip()


def _wrap(text: str, columns: int) -> list[str]:
    """Break `text` at spaces. A word that is too long is split, unless it is a URL."""
    rows, left = [""], columns
    for word in text.split():
        if rows[-1] and _width(word) < left:
            word = f" {word}"
        elif rows[-1]:
            rows.append("")
            left = columns
        for character in word:
            if _width(character) > left and "://" not in word:
                rows.append("")
                left = columns
            rows[-1] += character
            left -= _width(character)
    return rows


def _width(text: str) -> int:
    """Return the number of terminal cells that `text` occupies."""
    return sum(0 if combining(c) else 2 if east_asian_width(c) in "WF" else 1 for c in text)
