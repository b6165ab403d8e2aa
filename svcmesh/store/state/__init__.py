"""The state machine to which the Raft log is applied.

This package exports only the commands, records and watch topics, which every agent needs. Import
the state machine (`machine.py`) and its components from their modules, so that client agents do not
load them.
"""

from svcmesh.store.state.commands import (
    WRITES,
    CommandAnswer,
    CommandError,
    CommandKind,
    encode_command,
)
from svcmesh.store.state.component import ACCESS, MESH, RESTORE, SESSIONS, Topic
from svcmesh.store.state.records import VALUE_BYTES_MAX, KvEntry, Row, Session
from svcmesh.store.state.spans import folded

__all__ = [
    "ACCESS",
    "MESH",
    "RESTORE",
    "SESSIONS",
    "VALUE_BYTES_MAX",
    "WRITES",
    "CommandAnswer",
    "CommandError",
    "CommandKind",
    "KvEntry",
    "Row",
    "Session",
    "Topic",
    "encode_command",
    "folded",
]
