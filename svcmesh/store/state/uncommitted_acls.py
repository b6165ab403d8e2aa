"""Computes the ACL state that results from a server's whole log, including uncommitted entries.

A server without a leader would have this state after a single-server recovery
(`server/recovery.py`).
"""

from collections.abc import Iterable
from typing import Final

from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import CommandError, RestoreAbove, RestoreEnd, RestoreMoved
from svcmesh.store.state.entries import decode_command

_KIND_BYTES: Final = 32
"""An encoded command has its kind within this many leading bytes (`encode_command`)."""


def access_ahead(part: AclComponent, commands: Iterable[tuple[int, bytes]]) -> AclComponent | None:
    """Return a copy of the ACL state `part` with the ACL commands in `commands` applied.

    `commands` are (index, encoded command) pairs from the Raft log. Return None if one of them
    restores a snapshot, which may replace everything.
    """
    ahead = part.copy()
    handlers = dict(ahead.handlers)
    for index, entry in commands:
        if not any(prefix in entry[:_KIND_BYTES] for prefix in (b"access.", b"restore.")):
            continue
        try:
            command, wall_ms, _ = decode_command(entry)
            if isinstance(command, RestoreEnd | RestoreAbove | RestoreMoved):
                return None
            if (apply := handlers.get(type(command))) is not None:
                apply(command, index, wall_ms)
        except (CommandError, ValueError, TypeError):
            # As in `StoreState.apply`, a rejected command changes nothing.
            continue
    return ahead
