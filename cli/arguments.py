"""Positional arguments, and whether flags can follow them.

Consul stops parsing flags at the first argument. svcmesh also accepts flags after arguments, except
where a command line that is valid in Consul would change its meaning.
"""

import sys
from collections.abc import Sequence
from typing import Final, NamedTuple

from .output import echo

ANY_NUMBER: Final = sys.maxsize


class Arguments(NamedTuple):
    """Describes the positional arguments of a command."""

    usage: str = ""
    """The arguments' names in the usage line."""
    literal_max: int = 0
    """How many arguments the command accepts, if any of them can be text such as `-flags=3`.

    If at most this many words remain at the first argument, none of them is parsed as a flag.
    """
    child_at: int | None = None
    """The index of the argument that starts a child command. All later words belong to it."""

    def ends_flags(self, index: int, words_left: int) -> bool:
        """Return whether flag parsing stops at the argument with this index.

        `words_left` counts the words from that argument to the end of the command line.
        """
        return index == self.child_at or (index == 0 and words_left <= self.literal_max)


IGNORED: Final = Arguments(literal_max=ANY_NUMBER)
"""Makes a read-only command ignore all arguments, as in Consul, but with a warning."""


def warn_of_ignored(args: Sequence[str]) -> None:
    """Warn that `args` have no effect. Only the first is quoted, because a token may follow."""
    if args:
        more = " and everything after it" if len(args) > 1 else ""
        echo(f'Warning: ignoring the unexpected argument "{args[0]}"{more}', err=True)
