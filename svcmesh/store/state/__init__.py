"""The state machine to which the Raft log is applied."""

from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.autopilot_component import AUTOPILOT_UNSET, AutopilotComponent
from svcmesh.store.state.commands import CommandAnswer, CommandError, CommandKind, encode_command
from svcmesh.store.state.component import ACCESS, MESH, SESSIONS, Topic
from svcmesh.store.state.keys import CompactedError, KeySpace
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.mesh_component import MeshComponent
from svcmesh.store.state.records import VALUE_BYTES_MAX, KvEntry, Row, Session
from svcmesh.store.state.snapshot import LoadedState, StateLoader
from svcmesh.store.state.spans import folded
from svcmesh.store.state.transactions import WRITES, run_transaction

__all__ = [
    "ACCESS",
    "AUTOPILOT_UNSET",
    "MESH",
    "SESSIONS",
    "VALUE_BYTES_MAX",
    "WRITES",
    "AclComponent",
    "AutopilotComponent",
    "CommandAnswer",
    "CommandError",
    "CommandKind",
    "CompactedError",
    "KeySpace",
    "KvEntry",
    "LoadedState",
    "MeshComponent",
    "Row",
    "Session",
    "StateLoader",
    "StoreState",
    "Topic",
    "encode_command",
    "folded",
    "run_transaction",
]
