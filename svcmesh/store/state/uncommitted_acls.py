"""What access control comes to with all that is in a log, whether it will ever be committed or not.

For a server that nobody leads: so it would be if this server went on alone (`server/recovery.py`).
"""

from collections.abc import Iterable
from typing import Final

from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import CommandError, CommandKind, decode_command

RESTORES: Final = frozenset(
    {CommandKind.RESTORE_END, CommandKind.RESTORE_ABOVE, CommandKind.RESTORE_MOVED}
)
_KIND_BYTES: Final = 32
"""Within so many a command says what it is (`encode_command`)."""


def access_ahead(part: AclComponent, commands: Iterable[tuple[int, bytes]]) -> AclComponent | None:
    """A copy of `part` after `commands`, each with its index.

    None when a snapshot is restored among them, which may replace everything.
    """
    ahead = part.copy()
    for index, command in commands:
        if not any(one in command[:_KIND_BYTES] for one in (b"access.", b"restore.")):
            continue
        try:
            kind, wall_ms, body, _ = decode_command(command)
            if kind in RESTORES:
                return None
            if (apply := ahead.commands.get(kind)) is not None:
                apply(body, index, wall_ms)
        except (CommandError, ValueError, TypeError):
            # As `Store.apply`: it changes nothing.
            continue
    return ahead
