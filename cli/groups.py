"""Command groups that import a command's module only when the command is used."""

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib import import_module
from types import MappingProxyType
from typing import Final, NamedTuple

import click

from svcmesh.lib.loop.gc_tuning import freezing_new_objects

from .arguments import Arguments
from .errors import CommandError, did_you_mean
from .flag_type import Flag
from .flags import HELP_FLAGS, GoCommand, command
from .output import echo

UNKNOWN_COMMAND_STATUS: Final = 127
COMMANDS_PACKAGE: Final = f"{__package__}.commands"
UNIX_MODULES: Final = frozenset({"fcntl", "grp", "pwd", "resource", "syslog", "termios"})
UNIX_COMMANDS: Final = frozenset({
    "consul-link", "init", "lock", "migrate check", "migrate host", "snapshot agent", "template",
})  # fmt: skip
"""Commands that need Unix signals, process groups or file modes."""


class Lazy(NamedTuple):
    """The location of a command that is not imported yet, and its summary for the help."""

    module: str
    """The module's name, relative to the package `commands` if it starts with a dot."""
    attribute: str
    """Name of the command in `module`. If `about` is set, a factory that is called with `about`."""
    summary: str
    about: object = None


class LazyGroup(click.Group):
    """A command group that imports its subcommands on demand.

    If the subcommand is missing, the group prints its help to standard error. If it is unknown, the
    group suggests another. Both exit with `no_command_status`.
    """

    def __init__(
        self,
        name: str,
        entries: Mapping[str, Lazy] = MappingProxyType({}),
        *,
        purpose: str,
        no_command_status: int = 1,
        unsupported: Mapping[str, str] = MappingProxyType({}),
        alternatives: Mapping[str, str] = MappingProxyType({}),
    ) -> None:
        """Create the group.

        `unsupported` maps Consul commands to the reason for rejecting them. `alternatives` maps
        names that users guess to the command line to suggest, without the program's name.
        """
        super().__init__(name, add_help_option=False)
        self.entries = dict(entries)
        self._unsupported, self._alternatives = unsupported, alternatives
        self._purpose, self._no_command_status = purpose, no_command_status

    def subcommand(
        self,
        summary: str,
        name: str = "",
        *,
        arguments: str | Arguments = "",
        flags: Sequence[Flag] = (),
        failure_status: int = 1,
        unsupported: Mapping[str, str] = MappingProxyType({}),
    ) -> Callable[[Callable[..., int | None]], GoCommand]:
        """Return a decorator like `flags.command` that also adds the command to this group."""

        def add(callback: Callable[..., int | None]) -> GoCommand:
            subcommand = command(
                name,
                arguments=arguments,
                flags=flags,
                failure_status=failure_status,
                unsupported=unsupported,
            )(callback)
            self.entries[str(subcommand.name)] = Lazy(
                callback.__module__, callback.__name__, summary
            )
            return subcommand

        return add

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted(self.entries)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import a command by name."""
        entry = self.entries.get(cmd_name)
        if entry is None:
            return None
        # Imports create long-lived objects, so garbage collection would only add about 10% to the
        # time.
        with freezing_new_objects():
            found = getattr(import_module(entry.module, COMMANDS_PACKAGE), entry.attribute)
            if entry.about is not None:
                found = found(entry.about)
        assert isinstance(found, click.Command)
        return found

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Handle help and unknown commands, then pass the arguments on to the subcommand."""
        if len(args) > 1 and args[0] == "help":
            # Pass `help` on to a subgroup. For a command, use `-help` so that it does not run.
            is_group = isinstance(self.get_command(ctx, args[1]), LazyGroup) and len(args) > 2
            args = [args[1], "help", *args[2:]] if is_group else [args[1], "-help"]
        if args and args[0].lstrip("-") in HELP_FLAGS and args[0].startswith("-"):
            echo(self.get_help(ctx))
            ctx.exit()
        if args and (reason := self._unsupported.get(args[0])):
            raise CommandError(f"{ctx.command_path} {args[0]} is not supported: {reason}")
        if not args or args[0] == "help":
            raise CommandError(self.get_help(ctx), status=self._no_command_status)
        if args[0] not in self.entries:
            text = f"{self._unknown_command(ctx, args[0])}\n\n{self._short_help(ctx)}"
            raise CommandError(text, status=self._no_command_status)
        path = " ".join([*ctx.command_path.split()[1:], args[0]])
        if path in UNIX_COMMANDS:
            refuse_on_windows(f"svcmesh {path}")
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except ModuleNotFoundError as error:
            if error.name in UNIX_MODULES:
                raise _needs_unix("This command") from None
            raise

    def get_help(self, ctx: click.Context) -> str:
        """Return the usage line and the list of subcommands."""
        listing = self._listing({"": self.list_commands(ctx)})
        return f"{self._usage(ctx)}\n\n  {self._purpose}\n\nSubcommands:\n{listing}"

    def _usage(self, ctx: click.Context) -> str:
        return f"Usage: {ctx.command_path} <subcommand> [options] [args]"

    def _short_help(self, ctx: click.Context) -> str:
        return f"{self._usage(ctx)}\nSubcommands: {', '.join(self.list_commands(ctx))}"

    def _listing(self, sections: Mapping[str, Iterable[str]]) -> str:
        # Lazy import: most runs print no help.
        from .help_text import command_list

        return command_list(
            {
                title: {name: self.entries[name].summary for name in names}
                for title, names in sections.items()
            }
        )

    def _unknown_command(self, ctx: click.Context, word: str) -> str:
        if word.startswith("-"):
            # The flag's value is omitted, because it may be a secret.
            name = word.partition("=")[0]
            return f"{ctx.command_path} has no flag {name}. Put flags after the command's name."
        suggestion = did_you_mean(word, self.entries)
        if alternative := self._alternatives.get(word):
            suggestion = f". Did you mean `{ctx.find_root().command_path} {alternative}`?"
        return f"{ctx.command_path} has no command {word}{suggestion}"


class RootGroup(LazyGroup):
    """The program itself, whose help lists the commands in sections."""

    def __init__(
        self,
        name: str,
        sections: Mapping[str, Mapping[str, Lazy]],
        *,
        purpose: str,
        epilog: str,
        unsupported: Mapping[str, str],
        alternatives: Mapping[str, str],
    ) -> None:
        """Create the group. The help has `purpose` before the commands, and `epilog` after them."""
        super().__init__(
            name,
            {name: entry for section in sections.values() for name, entry in section.items()},
            purpose=purpose,
            no_command_status=UNKNOWN_COMMAND_STATUS,
            unsupported=unsupported,
            alternatives=alternatives,
        )
        self.sections, self.epilog = sections, epilog

    def get_help(self, ctx: click.Context) -> str:
        from .manual import expand_manual_paths

        listing = f"Available commands are:\n{self._listing(self.sections)}"
        epilog = expand_manual_paths(self.epilog or "")
        return "\n\n".join([self._usage(ctx), self._purpose, listing, epilog])

    def _usage(self, ctx: click.Context) -> str:
        return f"Usage: {ctx.command_path} [--version] [--help] <command> [<args>]"

    def _short_help(self, ctx: click.Context) -> str:
        return f"{self._usage(ctx)}\nAll commands: {ctx.command_path} -help"


def refuse_on_windows(subject: str) -> None:
    """Raise `CommandError` on Windows. `subject` names a command, or one way of using it."""
    if sys.platform == "win32":
        raise _needs_unix(subject)


def _needs_unix(subject: str) -> CommandError:
    return CommandError(
        f"{subject} does not run on Windows, because it needs Unix signals, process groups or file "
        "modes. Use Linux, for example with WSL 2."
    )
