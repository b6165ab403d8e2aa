"""The state machine to which the Raft log is applied.

This package exports the records and watch topics. Every agent also uses `commands.py` and
`reads.py`. Import the state machine (`machine.py`) and its components from their modules, so that
client agents do not load them.
"""

from svcmesh.store.state.commands import CommandError
from svcmesh.store.state.component import ACCESS, MESH, RESTORE, SESSIONS, Topic
from svcmesh.store.state.entries import CommandAnswer, encode_command
from svcmesh.store.state.records import VALUE_BYTES_MAX, KvEntry, Row, Session
from svcmesh.store.state.spans import folded

__all__ = [
    "ACCESS",
    "MESH",
    "RESTORE",
    "SESSIONS",
    "VALUE_BYTES_MAX",
    "CommandAnswer",
    "CommandError",
    "KvEntry",
    "Row",
    "Session",
    "Topic",
    "encode_command",
    "folded",
]
