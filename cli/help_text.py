"""Formats the output of `-help`. This module is imported only when help is printed.

Tools read the commands and flags from this text, so each flag starts a line, and each command is
indented by four spaces.
"""

import inspect
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from .examples import example_of
from .flag_type import HTTP_OPTIONS, Flag
from .manual import expand_manual_paths

TEXT_WIDTH: Final = 72
TABLE_WIDTH: Final = 80
MORE_ON_SHARED_FLAGS: Final = "  Details: docs/reference/cli.md"


def command_help(
    path: str, usage: str, docstring: str, sections: Mapping[str, Sequence[Flag]]
) -> str:
    """Return a command's usage, description, examples, own flags and shared flags."""
    description = expand_manual_paths(inspect.cleandoc(docstring))
    parts = [f"Usage: {usage}"]
    parts += [_fill(paragraph, "  ") for paragraph in description.split("\n\n")]
    if example := example_of(path):
        parts += ["Example", textwrap.indent(example, "  ")]
    for title, flags in sections.items():
        parts.append(title)
        if title == HTTP_OPTIONS:
            parts += ["\n".join(_brief_rows(flags)), expand_manual_paths(MORE_ON_SHARED_FLAGS)]
        else:
            parts += map(_entry, flags)
    return "\n\n".join(parts)


def command_list(sections: Mapping[str, Mapping[str, str]]) -> str:
    """Return commands and their summaries, under the titles of their sections, if any."""
    width = max(len(name) for summaries in sections.values() for name in summaries)
    lines = []
    for title, summaries in sections.items():
        if title:
            lines += ["", f"  {title}"]
        lines += [f"    {name:<{width}}    {summary}" for name, summary in summaries.items()]
    return "\n".join(lines)


def _entry(flag: Flag) -> str:
    return "\n".join([*_spellings(flag), _fill(flag.help or "", " " * 5)])


def _brief_rows(flags: Sequence[Flag]) -> Iterator[str]:
    """Yield each flag with its short description in a second column."""
    spellings = [_spellings(flag)[0] for flag in flags]
    margin = " " * (max(map(len, spellings)) + 2)
    for spelling, flag in zip(spellings, flags, strict=True):
        yield spelling + _fill(flag.brief or flag.help or "", margin, TABLE_WIDTH)[len(spelling) :]


def _spellings(flag: Flag) -> list[str]:
    value = "" if flag.kind == "bool" else f"=<{flag.placeholder}>"
    return [f"  -{name}{value}" for name in flag.names]


def _fill(text: str, margin: str, width: int = TEXT_WIDTH) -> str:
    """Wrap `text`, keeping paths and flags in one piece so that they can be copied."""
    wrapper = textwrap.TextWrapper(
        width, margin, margin, break_long_words=False, break_on_hyphens=False
    )
    return wrapper.fill(text)
