"""The list of all state machine components."""

from typing import Final

from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.autopilot_component import AutopilotComponent
from svcmesh.store.state.component import Head, StateComponent
from svcmesh.store.state.cutover_component import CutoverComponent
from svcmesh.store.state.initial_tokens_component import InitialTokensComponent
from svcmesh.store.state.join_token_component import JoinTokenComponent
from svcmesh.store.state.key_component import KeyComponent
from svcmesh.store.state.mesh_component import MeshComponent
from svcmesh.store.state.session_component import SessionComponent

COMPONENTS: Final[tuple[type[StateComponent], ...]] = (
    KeyComponent,
    SessionComponent,
    AutopilotComponent,
    AclComponent,
    InitialTokensComponent,
    JoinTokenComponent,
    CutoverComponent,
    MeshComponent,
)
"""Register new components here."""


def check_head_untrusted(head: Head) -> None:
    """Validate the fields of all components in an untrusted snapshot header.

    Raises:
        ValueError, TypeError, KeyError: The fields are malformed.
    """
    for part in COMPONENTS:
        part.check_untrusted(head)
