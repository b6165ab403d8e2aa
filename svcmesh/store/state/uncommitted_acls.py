"""Computes the ACL state that results from a server's whole log, including uncommitted entries.

A server without a leader would have this state after a single-server recovery
(`server/recovery.py`).
"""

from collections.abc import Iterable
from typing import Final

from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import CommandError, CommandKind, decode_command

RESTORES: Final = frozenset(
    {CommandKind.RESTORE_END, CommandKind.RESTORE_ABOVE, CommandKind.RESTORE_MOVED}
)
_KIND_BYTES: Final = 32
"""An encoded command has its kind within this many leading bytes (`encode_command`)."""


def access_ahead(part: AclComponent, commands: Iterable[tuple[int, bytes]]) -> AclComponent | None:
    """Return a copy of the ACL state `part` with the ACL commands in `commands` applied.

    `commands` are (index, encoded command) pairs from the Raft log. Return None if one of them
    restores a snapshot, which may replace everything.
    """
    ahead = part.copy()
    for index, command in commands:
        if not any(prefix in command[:_KIND_BYTES] for prefix in (b"access.", b"restore.")):
            continue
        try:
            kind, wall_ms, body, _ = decode_command(command)
            if kind in RESTORES:
                return None
            if (apply := ahead.commands.get(kind)) is not None:
                apply(body, index, wall_ms)
        except (CommandError, ValueError, TypeError):
            # As in `StoreState.apply`, a rejected command changes nothing.
            continue
    return ahead
