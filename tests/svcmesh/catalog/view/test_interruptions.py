"""Removals count as failures only for a while after their node has returned."""

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import NodeHealthChanged
from svcmesh.catalog.view.interruptions import CATCH_UP_S, Interruptions


def test_node_counts_as_interrupted_until_it_has_caught_up_after_its_latest_return():
    subject = Interruptions()
    for now, name in enumerate("aba"):
        returned = NodeHealthChanged(NodeId(name), is_alive=True)
        assert not subject.find([returned], is_late=False, now=now)
    for now, expected in enumerate([{"a", "b"}, {"a"}, set()]):
        assert subject.find([], is_late=True, now=CATCH_UP_S + now) == expected
