"""A single Go-style flag, and the sections in which the help lists flags."""

from collections.abc import Callable
from typing import Final, Literal

import click

from .errors import FlagError

type FlagKind = Literal["text", "bool", "list"]

COMMAND_OPTIONS: Final = "Command Options"
HTTP_OPTIONS: Final = "HTTP API Options"
HIDDEN: Final = ""
"""The `section` of flags that are omitted from the help."""

EXPECTED: Final = {
    "duration": ", expected a duration such as 30s or 5m",
    "int": ", expected an integer",
}
"""Hints appended to Go's "parse error" message, by the flag's metavar."""


class Flag(click.Option):
    """A Go-style flag. All `names` set one parameter: `fills`, or else the first name.

    `parse` converts the string value and raises ValueError if it is invalid. It is never called
    with an empty string, which counts as an omitted flag. An omitted flag without a default is
    None, or an empty tuple if it is a list.

    `section` is the heading under which the help lists the flag. For the flags that most commands
    share, `-help` shows `brief`, and only the manual has the full `help`.
    """

    def __init__(
        self,
        *names: str,
        help: str,
        brief: str = "",
        kind: FlagKind = "text",
        section: str = COMMAND_OPTIONS,
        metavar: str = "value",
        parse: Callable[[str], object] | None = None,
        fills: str = "",
        required: bool = False,
        default: str | bool | None = None,
    ) -> None:
        declarations = [f"--{name}" for name in names]
        if kind == "bool":
            # Internal to click: `-flag=false` is rewritten to `--no-flag`.
            declarations = [f"--{names[0]}/--no-{names[0]}"]
        super().__init__(
            [*declarations, fills or names[0].replace("-", "_")],
            help=help + (" Required." if required else f" Default: {default}." if default else ""),
            required=required,
            multiple=kind == "list",
            type=None if kind == "bool" else str,
            default=default,
        )
        self.names, self.brief, self._parse = names, brief, parse
        self.kind, self.section, self.placeholder = kind, section, metavar

    def type_cast_value(self, ctx: click.Context, value: object) -> object:
        """Convert the flag's value with `parse`. An empty string selects the default."""
        given = super().type_cast_value(ctx, value)
        if given == "":
            given = self.default or given
        if self._parse is None or not isinstance(given, str):
            return given
        try:
            return self._parse(given) if given else None
        except ValueError:
            text = f'invalid value "{given}" for flag -{self.names[0]}: parse error'
            text += EXPECTED.get(self.placeholder, "")
            raise FlagError(text) from None

    def value_is_missing(self, value: object) -> bool:
        """Treat an empty string as a missing value."""
        return value in (None, "") or super().value_is_missing(value)
