"""The record versions that an agent offers to a server, and the versions that it waits for."""

import pytest

from svcmesh.catalog.records import Kind, NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.digest import BUCKETS
from svcmesh.catalog.replica.entries import Origin, RecordKey
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Page, Summary, Want
from svcmesh.catalog.replica.node_records import NodeRecordStore
from svcmesh.catalog.replica.repair.versions import Versions

OWN, PEER, FAILED, EMPTY, UNKNOWN = map(NodeId, ["own", "peer", "failed", "empty", "unknown"])


@pytest.fixture
def state():
    """A catalog in which two nodes are at sequence 5 of epoch 2, and started with 3 records."""
    state = ReplicaState(
        ReplicaConfig(),
        node_id=OWN,
        is_bound=lambda node_id: node_id != UNKNOWN,
        has_failed=lambda node_id: node_id == FAILED,
        emit=lambda _: None,
        own_store=NodeRecordStore,
    )
    state.own.adopt(Log(Origin(OWN, 2)))
    pages = [Page(False, Origin(node, 2), 3, 0, 0, 5, False, ()) for node in (PEER, FAILED)]
    state.apply(pages, now=0.0)
    return state


def summary(node_id, through, *, epoch=2, is_external=False):
    return Summary(is_external, Origin(node_id, epoch), through, 0, 0, 0)


def write_external(state):
    state.external.write_at(
        Origin(OWN, 2), (RecordKey("db", Kind.CHECK, "c"), None, None), 1, now=0
    )


def described(summaries):
    return [(one.is_external, one.origin.node_id, one.through) for one in summaries]


def test_offer_starts_with_the_external_writes_even_if_there_are_none(state):
    nodes = [(False, OWN, 0), (False, PEER, 5)]
    assert described(Versions(state).offer([PEER, OWN, EMPTY])) == [(True, OWN, 0), *nodes]
    write_external(state)
    assert described(Versions(state).offer([PEER])) == [(True, OWN, 1), *nodes]


def test_differing_versions_include_only_nodes_that_have_written(state):
    versions = Versions(state)
    assert versions.differing(versions.buckets) == []
    write_external(state)
    assert sorted(described(versions.differing([0] * BUCKETS))) == [
        (False, PEER, 5),
        (True, OWN, 1),
    ]


def test_only_the_records_of_a_known_node_have_an_initial_set(state):
    summaries = [summary(PEER, 5), summary(PEER, 5, is_external=True), summary(EMPTY, 5)]
    assert [*map(Versions(state).base, summaries)] == [3, 0, 0]


@pytest.mark.parametrize(
    ("version", "is_writer"),
    [
        (summary(PEER, 4), True),
        (summary(PEER, 3), False),
        (summary(PEER, 4, is_external=True), False),
        (summary(FAILED, 4), False),
    ],
)
def test_writer_is_a_live_node_that_has_written_since_its_start(state, version, is_writer):
    assert Versions(state).writers([version]) == ((version.origin.node_id,) if is_writer else ())


@pytest.mark.parametrize(
    ("version", "wanted_after"),
    [
        (summary(PEER, 5), None),
        (Summary(False, Origin(PEER, 2), 5, 0, 0, loose=7), None),
        (summary(PEER, 9, epoch=1), None),
        (summary(PEER, 0, epoch=3), None),
        (summary(UNKNOWN, 1), None),
        (summary(PEER, 6), 5),
        (summary(PEER, 1, epoch=3), 0),
        (summary(UNKNOWN, 1, is_external=True), 0),
    ],
)
def test_agent_waits_for_and_requests_only_versions_that_it_lacks(state, version, wanted_after):
    versions, offered = Versions(state), [summary(FAILED, 5), version]
    want = Want(version.is_external, version.origin, wanted_after, None)
    assert versions.has(offered, [PEER]) is (wanted_after is None)
    assert versions.wants(offered, now=0.0) == (() if wanted_after is None else (want,))


def test_agent_waits_for_a_writer_that_gossip_has_not_reported(state):
    assert not Versions(state).has([], [PEER, UNKNOWN])
