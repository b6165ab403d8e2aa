"""A node name passes to the member that is waiting for it."""

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import NodeBound, NodeUnbound
from svcmesh.catalog.replica.identity import Bindings

FIRST, SECOND = NodeId("first"), NodeId("second")


def test_member_whose_name_differs_only_in_case_is_bound_when_the_holder_leaves() -> None:
    bindings = Bindings("observer")
    assert bindings.alive("web", FIRST, is_peer=True) == [NodeBound(FIRST, "web", True)]
    assert bindings.alive("WEB", SECOND, is_peer=True) == []
    assert bindings.gone("web") == [NodeUnbound(FIRST), NodeBound(SECOND, "WEB", True)]
