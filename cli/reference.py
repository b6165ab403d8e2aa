"""Generates `docs/reference/cli.md` from the commands' help: `python -m svcmesh_cli.reference`.

The man page generator in `packaging/` uses the same helpers.
"""

import inspect
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from statistics import mode
from typing import Final

import click

from svcmesh.config.settings.agent import SETTINGS

from .examples import example_of
from .flag_type import COMMAND_OPTIONS, HTTP_OPTIONS, Flag
from .flags import GoCommand
from .groups import LazyGroup
from .root import ROOT

INTRODUCTION: Final = """\
# CLI reference

<!-- Generated from the help of the commands by `make docs`. Do not edit. -->

`svcmesh COMMAND -help` prints the same text. Flags can be written as `-flag=value` or
`-flag value`, before or after the arguments. Everything after `--`, or after the name of a child
command, is an argument. Where a command expects a value or search text, it takes even a word that
looks like a flag, as Consul does: `kv put KEY -flags=3` stores `-flags=3`, with a warning.
A command without a usage line takes only flags."""
CLIENT_FLAGS: Final = """\
## Client flags

These flags control the connection to an agent. Every command accepts all of them, unless its
section says otherwise."""
OUTPUT_FLAGS: Final = ("format", "meta")


def subcommands(group: LazyGroup) -> Iterator[tuple[str, click.Command]]:
    """Import the direct subcommands of `group` and yield them with their names, sorted."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield name, command


def walk(command: click.Command, path: str) -> Iterator[tuple[str, GoCommand]]:
    """Yield every runnable command at or under `command`, whose full name is `path`."""
    if isinstance(command, LazyGroup):
        for name, subcommand in subcommands(command):
            yield from walk(subcommand, f"{path} {name}")
    else:
        assert isinstance(command, GoCommand)
        yield path, command


def _markdown(text: str) -> str:
    """Escape the characters that Markdown would interpret outside of code spans."""
    return re.sub(r"(`[^`]*`)|[*<]", lambda match: match[1] or f"\\{match[0]}", text)


def _row(flag: Flag) -> str:
    value = "" if flag.kind == "bool" else f"={flag.placeholder}"
    names = ", ".join(f"`-{name}{value}`" for name in flag.names)
    cells = (names, _markdown(" ".join((flag.help or "").split())))
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"


def _table(rows: Iterable[str]) -> str:
    return "\n".join(["| Flag | Description |", "| --- | --- |", *rows])


def _flags(command: GoCommand) -> list[Flag]:
    return [flag for flags in command.sections().values() for flag in flags]


def _client_rows(commands: Iterable[GoCommand]) -> dict[str, str]:
    """Map the table row of each connection flag that several commands share to the flag's name."""
    flags = [flag for command in commands for flag in command.sections().get(HTTP_OPTIONS, ())]
    counts = Counter(map(_row, flags))
    return {_row(flag): flag.names[0] for flag in flags if counts[_row(flag)] > 1}


def _output_rows(commands: Iterable[GoCommand]) -> list[str]:
    """Return the table row that most commands have for each of `OUTPUT_FLAGS`."""
    flags = [flag for command in commands for flag in _flags(command)]
    return [mode(_row(flag) for flag in flags if name in flag.names) for name in OUTPUT_FLAGS]


def _describe(
    path: str, command: GoCommand, client_rows: dict[str, str], links: dict[str, str]
) -> Iterator[str]:
    """Yield the paragraphs for one command, with links in place of the flags that it shares.

    `links` maps each table row that another section has to a link to that section.
    """
    if (usage := command.usage(path)) != f"{path} [options]":
        yield f"Usage: `{usage}`"
    yield _markdown(inspect.cleandoc(command.help or ""))
    if example := example_of(path):
        yield f"```console\n{example}\n```"
    sections = command.sections()
    connection = sections.pop(HTTP_OPTIONS, [])
    if own := [flag for flag in connection if _row(flag) not in client_rows]:
        sections.setdefault(COMMAND_OPTIONS, []).extend(own)
    shared: list[str] = []
    for title, flags in sections.items():
        linked = [f"[`-{one.names[0]}`]({links[_row(one)]})" for one in flags if _row(one) in links]
        if len(sections) == 1:
            shared = linked
        else:
            yield f"**{title}**: {', '.join(linked)}" if linked else f"**{title}**"
        if rows := [row for row in map(_row, flags) if row not in links]:
            yield _table(rows)
    if shared:
        yield f"Accepts {', '.join(shared)}."
    accepted = {flag.names[0] for flag in _flags(command)}
    if len(own) == len(connection):
        yield "Takes no [client flags](#client-flags)."
    elif missing := [f"`-{name}`" for name in client_rows.values() if name not in accepted]:
        yield f"Lacks the [client flags](#client-flags) {', '.join(missing)}."


def _links(path: str, commands: dict[str, GoCommand]) -> dict[str, str]:
    """Link the rows of an `update` command to `create`, and those of `agent` to their settings."""
    if path == "agent":
        settings = {setting.flag: setting.path for setting in SETTINGS}
        _main, *others = commands[path].sections().values()
        flags = [flag for section in others for flag in section if flag.names[0] in settings]
        return {_row(flag): f"configuration.md#{settings[flag.names[0]]}" for flag in flags}
    create = f"{path.removesuffix(' update')} create"
    flags = _flags(commands[create]) if create in commands else []
    return dict.fromkeys(map(_row, flags), f"#{create.replace(' ', '-')}")


def _index(title: str, names: Iterable[str]) -> str:
    rows = (f"| [{name}](#{name}) | {ROOT.entries[name].summary} |" for name in names)
    return "\n".join([f"| {title} | Description |", "| --- | --- |", *rows])


def reference() -> str:
    """Return the CLI reference, `docs/reference/cli.md`, as Markdown."""
    client_rows = _client_rows(command for _, command in walk(ROOT, "svcmesh"))
    output_rows = _output_rows(command for _, command in walk(ROOT, "svcmesh"))
    parts = [
        INTRODUCTION,
        *(_index(title, names) for title, names in ROOT.sections.items()),
        CLIENT_FLAGS,
        _table(client_rows),
        "## Output flags",
        _table(output_rows),
    ]
    for name, top_level in subcommands(ROOT):
        parts.append(f"## {name}")
        commands = dict(walk(top_level, name))
        for path, command in commands.items():
            if path != name:
                parts.append(f"### {path}")
            links = _links(path, commands) | dict.fromkeys(output_rows, "#output-flags")
            parts += _describe(f"svcmesh {path}", command, client_rows, links)
    return "\n\n".join(parts) + "\n"


if __name__ == "__main__":
    sys.stdout.write(reference())
