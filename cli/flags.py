"""Go-style flags: `-flag`, `--flag`, `-flag=value`, `-flag value` and `-flag=false`.

`GoCommand` rewrites the arguments to click's syntax before click parses them. Flag parsing stops at
`--`, and `arguments.py` decides whether it continues after a positional argument.
"""

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import click

from svcmesh.lib.golang.formats import parse_bool, parse_duration

from .arguments import IGNORED, Arguments, warn_of_ignored
from .errors import CommandError, FlagError, advice_for, did_you_mean
from .flag_type import COMMAND_OPTIONS, HIDDEN, HTTP_OPTIONS, Flag, FlagKind
from .output import echo

HELP_FLAGS: Final = frozenset({"h", "help"})

NO_PARTITIONS: Final = "svcmesh has no admin partitions; use one datacenter per partition"
UNSUPPORTED_EVERYWHERE: Final = {
    "partition": NO_PARTITIONS,
    "namespace": "svcmesh has no namespaces",
}
"""Consul flags that every command rejects unless it defines them, with the reason."""


def flag(
    help: str,
    metavar: str = "value",
    *,
    names: Sequence[str] = (),
    parse: Callable[[str], object] | None = None,
    section: str = COMMAND_OPTIONS,
    required: bool = False,
    default: str | None = None,
) -> Any:  # noqa: ANN401 -- the default of a parameter of any type
    """Declare a `Flag` as the default value of a command's parameter.

    The flag is named after the parameter unless `names` is given. Its type comes from the
    parameter's annotation, where `float` means a duration in seconds.
    """

    def declare(parameter: inspect.Parameter) -> Flag:
        annotation = parameter.annotation
        kind: FlagKind = "list" if annotation == tuple[str, ...] else "text"
        if annotation is bool and parse is None:
            kind = "bool"
        is_duration = annotation in (float, float | None)
        default_parser = (
            parse_duration if is_duration else int if annotation in (int, int | None) else None
        )
        return Flag(
            *(names or [parameter.name.rstrip("_").replace("_", "-")]),
            help=help,
            kind=kind,
            section=section,
            metavar="duration" if is_duration else metavar,
            parse=parse or default_parser,
            fills=parameter.name,
            required=required,
            default=default or (False if kind == "bool" else None),
        )

    return declare


class FlagGroup(NamedTuple):
    """A parameter default that adds the HTTP API flags and builds a client from them."""

    flags: Sequence[Flag]
    make: Callable[[Mapping[str, object]], object]


class GoCommand(click.Command):
    """A command with Go-style flags. A string in `arguments` stands for `Arguments(usage)`.

    The callback receives each flag by name and the positional arguments as `args`. Without an
    `args` parameter, positional arguments are rejected, unless `arguments` is `IGNORED`.
    """

    def __init__(
        self,
        name: str,
        *,
        callback: Callable[..., int | None],
        help: str | None = None,
        params: Iterable[Flag] = (),
        arguments: str | Arguments = "",
        failure_status: int = 1,
        unsupported: Mapping[str, str] = MappingProxyType({}),
    ) -> None:
        """Create the command from the parameters of `callback`.

        `failure_status` is the lowest exit code for errors. Use 2 if 1 is a regular result.
        `unsupported` maps flags of the Consul command to the reason why they are rejected.
        """
        self._unsupported = {**UNSUPPORTED_EVERYWHERE, **unsupported}
        self._failure_status = failure_status
        parameters = inspect.signature(callback).parameters
        self._flag_groups: dict[str, FlagGroup] = {}
        flags = [*params]
        for parameter in parameters.values():
            if isinstance(parameter.default, FlagGroup):
                self._flag_groups[parameter.name] = parameter.default
                flags += parameter.default.flags
            elif isinstance(parameter.default, Flag):
                flags.append(parameter.default)
            elif inspect.isfunction(parameter.default):
                flags.append(parameter.default(parameter))
        super().__init__(
            name,
            callback=callback,
            help=help or callback.__doc__,
            params=[*flags, click.Argument(["args"], nargs=-1, type=click.UNPROCESSED)],
            add_help_option=False,
        )
        self.flags = flags
        self._flags_by_name = {name: flag for flag in flags for name in flag.names}
        self.arguments = Arguments(arguments) if isinstance(arguments, str) else arguments
        self._takes_args = "args" in parameters

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Rewrite Go-style arguments to click's syntax, then let click parse them."""
        try:
            return super().parse_args(ctx, self._canonical(ctx, args))
        except click.MissingParameter as error:
            name = error.param.opts[0].removeprefix("--") if error.param else ""
            text = f"Missing required '-{name}' flag"
            raise self._with_usage(ctx, FlagError(text)) from None
        except FlagError as error:
            raise self._with_usage(ctx, error) from None

    def invoke(self, ctx: click.Context) -> object:
        """Run the command. Append hints to its errors, and the usage line to a `FlagError`."""
        args = ctx.params["args"]
        try:
            if self.arguments is IGNORED:
                warn_of_ignored(ctx.params.pop("args"))
            elif not self._takes_args:
                check_arguments(ctx.params.pop("args"), most=0)
            for name, group in self._flag_groups.items():
                ctx.params[name] = group.make(
                    {flag.name: ctx.params.pop(flag.name) for flag in group.flags}
                )
            return super().invoke(ctx)
        except CommandError as error:
            error.status = max(error.status, self._failure_status)
            error.text += self._hint_about(args)
            # Commands without a client, such as `init`, manage agents and give their own advice.
            if self._flag_groups:
                error.text += advice_for(error)
            if isinstance(error, FlagError):
                raise self._with_usage(ctx, error) from None
            raise

    def get_help(self, ctx: click.Context) -> str:
        # Lazy import: most runs print no help.
        from .help_text import command_help

        path = ctx.command_path
        return command_help(path, self.usage(path), self.help or "", self.sections())

    def usage(self, path: str) -> str:
        """Return the synopsis of the command whose full name is `path`."""
        return f"{path} [options] {self.arguments.usage}".rstrip()

    def sections(self) -> dict[str, list[Flag]]:
        """Return the visible flags by heading, in the order of declaration but shared ones last."""
        sections: dict[str, list[Flag]] = {}
        for flag in sorted(self.flags, key=lambda flag: flag.section == HTTP_OPTIONS):
            if flag.section != HIDDEN:
                sections.setdefault(flag.section, []).append(flag)
        return sections

    def _with_usage(self, ctx: click.Context, error: FlagError) -> CommandError:
        # The full help would push the error message off the screen.
        more = f"All options: {ctx.command_path} -help"
        text = f"{error.text}\n\nUsage: {self.usage(ctx.command_path)}\n{more}"
        return CommandError(text, status=max(error.status, self._failure_status))

    def _hint_about(self, args: Sequence[str]) -> str:
        """Return an error suffix if one of the arguments was probably meant as a flag, or ""."""
        if self.arguments.child_at is not None:
            if late := self._first_flag(args):
                return f"\n(-{late} was treated as an argument: put flags before the child command)"
            return ""
        for name in map(_flag_name, args[1:]):
            if name and not self._is_defined(name) and (suggestion := self._suggestion(name)):
                return f"\n(-{name} is not a flag of this command{suggestion})"
        return ""

    def _is_defined(self, name: str) -> bool:
        return name in self._flags_by_name or name in self._unsupported or name in HELP_FLAGS

    def _first_flag(self, words: Iterable[str]) -> str:
        """Return the name of the first of this command's flags in `words`, or ""."""
        return next((name for name in map(_flag_name, words) if name in self._flags_by_name), "")

    def _suggestion(self, name: str) -> str:
        if name == "json" and "format" in self._flags_by_name:
            return ". Did you mean -format=json?"
        if name == "name" and "id" in self._flags_by_name:
            return ". Did you mean -id?"
        return did_you_mean(name, self._flags_by_name, dash="-")

    def _canonical(self, ctx: click.Context, words: Iterable[str]) -> list[str]:
        """Return the command line in click's syntax: the flags, `--` and the arguments."""
        flags: list[str] = []
        args: list[str] = []
        rest = list(words)
        while rest:
            word = rest.pop(0)
            if word == "--":
                break
            name = _flag_name(word)
            # After an argument, an unknown flag is another argument, such as the number -5.
            if name is not None and (not args or self._is_defined(name)):
                flags += self._read_flag(ctx, word, rest)
                continue
            args.append(word)
            if self.arguments.ends_flags(len(args) - 1, len(rest) + 1):
                self._warn_of_literal_flag(rest)
                break
        return [*flags, "--", *args, *rest]

    def _warn_of_literal_flag(self, args: Sequence[str]) -> None:
        is_data = self.arguments.usage and self.arguments.child_at is None
        if is_data and (name := self._first_flag(args)):
            # The flag's value is omitted, because it may be a secret.
            text = f"-{name} is treated as an argument. To use it as a flag, put it first."
            echo(f"Warning: {text}", err=True)

    def _read_flag(self, ctx: click.Context, word: str, rest: list[str]) -> list[str]:
        """Return the flag `word` in click's syntax. A separate value is removed from `rest`."""
        name, has_value, value = word.removeprefix("-").removeprefix("-").partition("=")
        option = self._flags_by_name.get(name)
        if option is None and name in self._unsupported:
            if not has_value:
                value = rest.pop(0) if rest[:1] == [""] else "true"
            _reject_if_set(name, value, self._unsupported[name])
            return []
        if option is None:
            if name in HELP_FLAGS:
                echo(self.get_help(ctx))
                ctx.exit()
            raise FlagError(f"flag provided but not defined: -{name}{self._suggestion(name)}")
        if option.kind == "bool":
            is_set = _bool(name, value) if has_value else True
            return [f"--{'' if is_set else 'no-'}{name}"]
        if has_value:
            return [f"--{name}={value}"]
        # Unlike other booleans, a `true|false` flag takes the next word, unless that is a flag.
        if option.placeholder == "true|false" and (not rest or _flag_name(rest[0]) is not None):
            return [f"--{name}=true"]
        if not rest:
            raise FlagError(f"flag needs an argument: -{name}")
        return [f"--{name}={rest.pop(0)}"]


def command(
    name: str = "",
    *,
    arguments: str | Arguments = "",
    flags: Sequence[Flag] = (),
    failure_status: int = 1,
    unsupported: Mapping[str, str] = MappingProxyType({}),
) -> Callable[[Callable[..., int | None]], GoCommand]:
    """Return a decorator that turns a function into a command, with its docstring as help.

    The command is named after the function unless `name` is given. The function returns the exit
    code, or None for 0. It receives `flags` as extra keyword arguments. See `GoCommand` for
    `failure_status` and `unsupported`.
    """

    def make(callback: Callable[..., int | None]) -> GoCommand:
        command_name = name or callback.__name__.rstrip("_").replace("_", "-")
        return GoCommand(
            command_name,
            callback=callback,
            params=flags,
            arguments=arguments,
            failure_status=failure_status,
            unsupported=unsupported,
        )

    return make


def _flag_name(word: str) -> str | None:
    """Return the name in `-name`, `--name` or `-name=value`, or None if `word` is not a flag."""
    if not word.startswith("-") or word == "-":
        return None
    return word.removeprefix("-").removeprefix("-").partition("=")[0]


def _reject_if_set(name: str, value: str, reason: str) -> None:
    """Reject an unsupported flag. An empty or false value requests nothing and only gets a note."""
    if value not in ("", "false"):
        raise FlagError(f"-{name} is not supported: {reason}")
    echo(f"Note: -{name} is ignored: {reason}", err=True)


def _bool(name: str, value: str) -> bool:
    try:
        return parse_bool(value)
    except ValueError:
        raise FlagError(f'invalid boolean value "{value}" for -{name}: parse error') from None


def key_value_pairs(name: str, items: Iterable[str]) -> list[tuple[str, str]]:
    """Split the `key=value` values of the flag `name` into pairs.

    Raises:
        FlagError: A value has no `=`.
    """
    pairs = []
    for item in items:
        key, equals, value = item.partition("=")
        if not equals:
            raise FlagError(
                f'invalid value "{item}" for flag -{name}: Missing "=" value in argument: {item}'
            )
        pairs.append((key, value))
    return pairs


def only_argument(args: Sequence[str], name: str) -> str:
    """Return the only positional argument. `name` identifies it in the error message.

    Raises:
        CommandError: There is not exactly one argument, or it is empty.
    """
    if not args:
        raise CommandError(f"Missing {name} argument")
    check_arguments(args, most=1)
    reject_empty_arguments(args, name)
    return args[0]


def reject_empty_arguments(args: Sequence[str], name: str) -> None:
    """Raise `CommandError` if any of `args` is empty, as after an unset shell variable."""
    if "" in args:
        raise CommandError(f"{name} must not be empty")


def check_arguments(args: Sequence[str], *, most: int) -> None:
    """Raise `CommandError` if there are more than `most` positional arguments."""
    if len(args) > most:
        raise CommandError(f"Too many arguments (expected {most}, got {len(args)})")


def reject_empty(**flags: str | None) -> None:
    """Reject an empty value for flags that narrow what a command changes.

    An unset shell variable must not widen the command to a whole node or cluster.

    Raises:
        CommandError: A flag was given with an empty value.
    """
    for name, value in flags.items():
        if value == "":
            raise CommandError(f"-{name} must not be empty: give a value or omit the flag")
