"""The parts of the state, in one table."""

from typing import Final

from svcmesh.store.state.acl_component import AccessPart
from svcmesh.store.state.autopilot_component import AutopilotPart
from svcmesh.store.state.component import Head, Part
from svcmesh.store.state.cutover_component import CountingPart
from svcmesh.store.state.initial_tokens_component import MadePart
from svcmesh.store.state.key_component import KeyPart
from svcmesh.store.state.mesh_component import MeshPart
from svcmesh.store.state.session_component import SessionPart

PARTS: Final[tuple[type[Part], ...]] = (
    KeyPart,
    SessionPart,
    AutopilotPart,
    AccessPart,
    MadePart,
    CountingPart,
    MeshPart,
)
"""A new subject of the state is a line here."""


def check_head_untrusted(head: Head) -> None:
    """Look at the fields of all parts.

    Raises:
        ValueError, TypeError, KeyError: They have another shape.
    """
    for part in PARTS:
        part.check_untrusted(head)
