"""Removals count as failures only for a while after their node has returned."""

import pytest

from svcmesh.catalog.history.interruptions import CATCH_UP_S, Interruptions
from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import (
    NodeBound,
    NodeHealthChanged,
    NodeRestarted,
    NodeUnbound,
    RecordsFetched,
)


def test_node_counts_as_interrupted_until_it_has_caught_up_after_its_latest_return():
    subject = Interruptions()
    for now, name in enumerate("aba"):
        returned = NodeHealthChanged(NodeId(name), is_alive=True)
        assert not subject.find([returned], is_late=False, now=now)
    for now, expected in enumerate([{"a", "b"}, {"a"}, set()]):
        assert subject.find([], is_late=True, now=CATCH_UP_S + now) == expected


@pytest.mark.parametrize(
    ("events", "is_relayed", "interrupted"),
    [
        ([], False, set()),
        ([], True, {"returned"}),
        ([RecordsFetched()], False, {"returned"}),
        ([NodeRestarted("a")], True, {"a", "returned"}),
        ([NodeRestarted("announced")], False, set()),
        ([NodeRestarted("announced")] * 2, False, {"announced"}),
        ([NodeUnbound("announced"), NodeRestarted("announced")], False, {"announced"}),
        ([NodeUnbound("a"), NodeBound("a", "host", is_alive=True)], False, set()),
        ([NodeUnbound("a"), NodeBound("b", "host", is_alive=True)], False, {"a"}),
    ],
)
def test_returned_crashed_and_replaced_nodes_are_interrupted(events, is_relayed, interrupted):
    subject = Interruptions()
    subject.restarting.add("announced")
    subject.arrival([NodeHealthChanged("returned", True)], is_relayed=False, now=0, now_utc=0)
    arrival = subject.arrival(events, is_relayed=is_relayed, now=1, now_utc=1)
    assert (arrival.interrupted, bool(arrival.delay)) == (interrupted, RecordsFetched() in events)
