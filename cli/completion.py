"""Shell completion, installed as in Consul with `svcmesh -autocomplete-install`.

Bash (and zsh, through bashcompinit) runs svcmesh with the partial command line in `COMP_LINE` and
reads the candidates from its output. Completion must be fast, so it never queries an agent.
"""

import os
import shutil
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import click

from svcmesh.lib.files import SYSTEM_FILE, read_limited
from svcmesh.lib.text_decoding import with_line_feeds

from .errors import CommandError
from .flags import Flag
from .groups import LazyGroup
from .output import echo

SHELL_FILES: Final = {
    ".bashrc": "complete -o default -C {program} svcmesh",
    ".zshrc": "autoload -U +X bashcompinit && bashcompinit; "
    "complete -o default -C {program} svcmesh",
}
"""The line added to each shell's rc file. `-o default` falls back to completing file names."""
_MARK: Final = " # svcmesh -autocomplete-install"


def print_completions(root: LazyGroup, environment: Mapping[str, str]) -> None:
    """Print the completions of the word at the cursor in `COMP_LINE`."""
    line = environment["COMP_LINE"]
    point = environment.get("COMP_POINT", "")
    if point.isdecimal():
        line = line[: int(point)]
    words = line.split()
    prefix = words.pop() if words and not line[-1].isspace() else ""
    for candidate in candidates(root, words[1:], prefix):
        echo(candidate)


def candidates(root: LazyGroup, words: Sequence[str], prefix: str) -> list[str]:
    """Return the subcommands or flags that start with `prefix` and can follow `words`.

    `words` does not include the program name. Flags are offered only if `prefix` starts with `-`.
    """
    context = click.Context(root, info_name="svcmesh")
    command: click.Command = root
    for word in words:
        if not isinstance(command, LazyGroup):
            break
        found = command.get_command(context, word)
        if found is None:
            return []
        command = found
    if isinstance(command, LazyGroup):
        names = command.list_commands(context)
    else:
        dashes = "--" if prefix.startswith("--") else "-"
        names = sorted(
            f"{dashes}{name}"
            for param in command.params
            if isinstance(param, Flag) and param.section
            for name in param.names
        )
        if not prefix.startswith("-"):
            # Positional arguments are mostly file names, which the shell completes itself.
            return []
    return [name for name in names if name.startswith(prefix)]


def install(home: Path) -> list[Path]:
    """Add the completion line to the user's shell rc files, and return their paths.

    Raises:
        CommandError: No rc file exists, or one cannot be written.
    """
    program = shutil.which("svcmesh") or os.path.abspath(sys.argv[0])
    files = [home / name for name in SHELL_FILES if (home / name).exists()]
    if not files:
        names = " or ".join(SHELL_FILES)
        raise CommandError(f"Error installing autocomplete: no {names} in {home}")
    for file in files:
        line = SHELL_FILES[file.name].format(program=program) + _MARK
        _rewrite(file, added=line)
    return files


def uninstall(home: Path) -> list[Path]:
    """Remove the line added by `install`, and return the files that changed.

    Raises:
        CommandError: A file cannot be written.
    """
    files = [home / name for name in SHELL_FILES if (home / name).exists()]
    return [file for file in files if _rewrite(file, added=None)]


def _rewrite(file: Path, *, added: str | None) -> bool:
    try:
        before = with_line_feeds(read_limited(file, SYSTEM_FILE).decode(errors="surrogateescape"))
        other_lines = [line for line in before.splitlines() if not line.endswith(_MARK)]
        after = "\n".join([*other_lines, *([added] if added else [])]) + "\n"
        if after == before:
            return False
        file.write_text(after, encoding="utf-8", errors="surrogateescape")
    except OSError as error:
        raise CommandError(f"Error installing autocomplete: {error}") from error
    return True
