"""The parts of the state, in one table."""

from typing import Final

from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.autopilot_component import AutopilotComponent
from svcmesh.store.state.component import Head, StateComponent
from svcmesh.store.state.cutover_component import CutoverComponent
from svcmesh.store.state.initial_tokens_component import InitialTokensComponent
from svcmesh.store.state.key_component import KeyComponent
from svcmesh.store.state.mesh_component import MeshComponent
from svcmesh.store.state.session_component import SessionComponent

PARTS: Final[tuple[type[StateComponent], ...]] = (
    KeyComponent,
    SessionComponent,
    AutopilotComponent,
    AclComponent,
    InitialTokensComponent,
    CutoverComponent,
    MeshComponent,
)
"""A new subject of the state is a line here."""


def check_head_untrusted(head: Head) -> None:
    """Look at the fields of all parts.

    Raises:
        ValueError, TypeError, KeyError: They have another shape.
    """
    for part in PARTS:
        part.check_untrusted(head)
