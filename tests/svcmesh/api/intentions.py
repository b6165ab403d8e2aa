"""Writes intentions to the store of a fake agent."""

import time

from svcmesh.mesh.records import Intention, key_of, pack_records
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import MeshChange
from tests.svcmesh.api.fakes import FakeAgent


def set_intention(agent: FakeAgent, action: str, source: str = "web", target: str = "db") -> None:
    """Write an intention, or delete it if `action` is empty."""
    intention = Intention(f"{source}-{target}", source, target, action, "audit")
    body = [pack_records([intention] if action else []), [] if action else [key_of(intention)], []]
    state, wall_ms = agent.store.state, int(time.time() * 1000)
    command = encode_command(MeshChange(*body), wall_ms=wall_ms, accessor="ci")
    assert state.apply(state.index + 1, command)[0] == "ok"
