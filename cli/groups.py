"""Groups of commands, each imported only when it is called."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from importlib import import_module
from types import MappingProxyType

import click

from cli.errors import CommandError, did_you_mean
from cli.flags import HELP_FLAGS, Flag, GoCommand, command
from cli.output import say
from svcmesh.lib.loop.gc_tuning import paused


@dataclass(frozen=True, slots=True)
class Lazy:
    """Where a command is, and what a listing says of it."""

    module: str
    attribute: str
    """The command, or with `about` what makes it, called with that."""
    summary: str
    about: object = None


class LazyGroup(click.Group):
    """A group that imports the command it is asked for.

    Without a command, or with one that it does not have, it prints its usage to standard error and
    ends with `no_command_status`.
    """

    def __init__(
        self,
        name: str,
        entries: Mapping[str, Lazy] = MappingProxyType({}),
        *,
        purpose: str,
        no_command_status: int = 1,
        unbuilt: Mapping[str, str] = MappingProxyType({}),
    ) -> None:
        """`unbuilt` are commands of Consul's that we do not have, and what to say to them."""
        super().__init__(name, add_help_option=False)
        self.entries = dict(entries)
        self._unbuilt = unbuilt
        self._purpose, self._no_command_status = purpose, no_command_status

    def subcommand(
        self,
        summary: str,
        name: str = "",
        *,
        arguments: str = "",
        flags: Sequence[Flag] = (),
        failure_status: int = 1,
    ) -> Callable[[Callable[..., int | None]], GoCommand]:
        """Make a command of a function, as `cli.flags.command` does, and list it here."""

        def add(callback: Callable[..., int | None]) -> GoCommand:
            made = command(name, arguments=arguments, flags=flags, failure_status=failure_status)(
                callback
            )
            self.entries[str(made.name)] = Lazy(callback.__module__, callback.__name__, summary)
            return made

        return add

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Names, sorted."""
        return sorted(self.entries)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import a command by name."""
        entry = self.entries.get(cmd_name)
        if entry is None:
            return None
        # What a module makes is there to stay; the collector would go over it a tenth of the time.
        with paused():
            found = getattr(import_module(entry.module), entry.attribute)
            if entry.about is not None:
                found = found(entry.about)
        assert isinstance(found, click.Command)
        return found

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Look at the first argument only; the others are the command's."""
        if args and args[0].lstrip("-") in HELP_FLAGS and args[0].startswith("-"):
            say(self.get_help(ctx))
            ctx.exit()
        if args and (why := self._unbuilt.get(args[0])):
            raise CommandError(why)
        if not args or args[0] not in self.entries:
            text = self.get_help(ctx)
            if args and args[0] != "help":
                # Last, where it is seen: the list is longer than many a terminal.
                like = did_you_mean(args[0], self.entries)
                text += f"\n\n{ctx.command_path} has no command {args[0]}{like}"
            raise CommandError(text, status=self._no_command_status)
        return super().parse_args(ctx, args)

    def get_help(self, ctx: click.Context) -> str:
        """Usage and the list of commands."""
        width = max(len(name) for name in self.entries)
        listing = [
            f"    {name:<{width}}    {self.entries[name].summary}"
            for name in self.list_commands(ctx)
        ]
        if ctx.parent is None:
            usage = f"{ctx.command_path} [--version] [--help] <command> [<args>]"
            return "\n".join([f"Usage: {usage}", "", "Available commands are:", *listing])
        usage = f"{ctx.command_path} <subcommand> [options] [args]"
        return "\n".join(
            [f"Usage: {usage}", "", f"  {self._purpose}", "", "Subcommands:", *listing]
        )
