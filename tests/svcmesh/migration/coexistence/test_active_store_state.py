"""The active store as derived from saved state, gossip and server responses."""

import pytest

from svcmesh.migration.coexistence.active_store_state import (
    ANSWER_S,
    LEADER_S,
    ActiveStore,
    ActiveStoreState,
)
from svcmesh.store.cutover.cutover_state import NOTHING_SAID, CutoverState
from svcmesh.store.state.cutover_component import CutoverPhase

LATER = ANSWER_S + 0.1
MOVING, AGAIN, MOVED = (
    CutoverState(1, CutoverPhase.MOVING),
    CutoverState(2, CutoverPhase.CONSUL),
    CutoverState(2, CutoverPhase.SVCMESH),
)
RETURNING, BACK = CutoverState(3, CutoverPhase.RETURNING), CutoverState(4, CutoverPhase.RETURNED)


def test_consul_is_active_when_there_is_no_svcmesh_server():
    subject = ActiveStoreState(NOTHING_SAID, now=0.0)
    subject.miss(now=0.1)
    assert subject.counts(now=0.1) is ActiveStore.CONSUL
    assert subject.counts(now=1000.0) is ActiveStore.CONSUL


@pytest.mark.parametrize("kept", [NOTHING_SAID, CutoverState(2, CutoverPhase.CONSUL)])
def test_requests_pause_until_the_first_poll_returns(kept: CutoverState):
    subject = ActiveStoreState(kept, now=0.0)
    assert subject.counts(now=0.1) is ActiveStore.MOVING
    subject.learn(CutoverState(4, CutoverPhase.SVCMESH), asked_after=kept)
    assert subject.counts(now=0.2) is ActiveStore.SVCMESH


def test_paused_agent_resumes_only_when_the_servers_confirm():
    subject = ActiveStoreState(NOTHING_SAID, now=0.0)
    subject.learn(MOVING, asked_after=NOTHING_SAID)
    subject.miss(now=1.0)
    assert subject.counts(now=1.1) is ActiveStore.MOVING
    assert subject.counts(now=1.0 + LATER) is ActiveStore.UNKNOWN
    subject.hear(AGAIN, now=10.0)
    assert subject.counts(now=10.0) is ActiveStore.UNKNOWN
    subject.learn(AGAIN, asked_after=AGAIN)
    assert subject.counts(now=10.1) is ActiveStore.CONSUL


def test_saved_cutover_in_progress_is_unknown_until_confirmed():
    subject = ActiveStoreState(MOVING, now=0.0)
    assert subject.counts(now=LATER) is ActiveStore.UNKNOWN
    subject.learn(MOVED, asked_after=MOVING)
    assert subject.counts(now=LATER) is ActiveStore.SVCMESH


@pytest.mark.parametrize("rumor", [MOVING, MOVED])
def test_conflicting_gossip_pauses_requests_until_the_servers_respond(rumor: CutoverState):
    subject = ActiveStoreState(NOTHING_SAID, now=0.0)
    subject.learn(NOTHING_SAID, asked_after=NOTHING_SAID)
    subject.hear(rumor, now=5.0)
    assert subject.counts(now=5.0) is ActiveStore.MOVING
    # This poll was sent before the gossip arrived.
    subject.learn(NOTHING_SAID, asked_after=NOTHING_SAID)
    assert subject.counts(now=5.0 + LATER) is ActiveStore.UNKNOWN
    subject.learn(rumor, asked_after=rumor)
    assert subject.counts(now=20.0) in (ActiveStore.MOVING, ActiveStore.SVCMESH)


def test_gossip_from_an_earlier_cluster_stays_refuted():
    subject = ActiveStoreState(NOTHING_SAID, now=0.0)
    old = CutoverState(7, CutoverPhase.SVCMESH)
    subject.hear(old, now=1.0)
    subject.learn(NOTHING_SAID, asked_after=old)
    assert subject.counts(now=1.1) is ActiveStore.CONSUL
    subject.hear(old, now=2.0)
    assert subject.counts(now=2.0) is ActiveStore.CONSUL


def test_cutover_persists_when_the_servers_lose_their_state():
    subject = ActiveStoreState(MOVED, now=0.0)
    subject.learn(NOTHING_SAID, asked_after=MOVED)
    assert subject.counts(now=0.1) is ActiveStore.SVCMESH


def test_agent_that_missed_a_rollback_pauses_until_the_servers_respond():
    subject = ActiveStoreState(MOVED, now=0.0)
    assert subject.counts(now=0.1) is ActiveStore.RETURNING
    subject.miss(now=0.2)
    assert subject.counts(now=LEADER_S + 0.1) is ActiveStore.CUT_OFF
    subject.learn(BACK, asked_after=MOVED)
    assert subject.counts(now=9.0) is ActiveStore.CONSUL


@pytest.mark.parametrize("rumor", [RETURNING, BACK])
def test_rollback_gossip_pauses_requests(
    rumor: CutoverState,
):
    subject = ActiveStoreState(MOVED, now=0.0)
    subject.learn(MOVED, asked_after=MOVED)
    assert subject.counts(now=0.1) is ActiveStore.SVCMESH
    subject.miss(now=1.0)
    assert subject.counts(now=100.0) is ActiveStore.SVCMESH
    subject.hear(rumor, now=100.0)
    assert subject.counts(now=100.1) is ActiveStore.RETURNING


def test_forced_state_ends_a_pause_without_the_servers():
    subject = ActiveStoreState(MOVING, now=0.0)
    subject.hear(CutoverState(3, CutoverPhase.FORCED), now=50.0)
    assert subject.counts(now=50.0) is ActiveStore.CONSUL
    # The svcmesh servers are back but have not learned of the forced state.
    subject.learn(MOVING, asked_after=subject.rumor)
    assert subject.counts(now=60.0) is ActiveStore.CONSUL
    subject.learn(AGAIN, asked_after=subject.rumor)
    subject.hear(CutoverState(3, CutoverPhase.FORCED), now=61.0)
    assert (subject.word, subject.counts(now=61.0)) == (AGAIN, ActiveStore.CONSUL)


@pytest.mark.parametrize("kept", [NOTHING_SAID, BACK])
def test_cutover_known_only_from_gossip_can_be_forced(kept: CutoverState):
    """The svcmesh servers were lost before they reported the cutover to this agent."""
    subject = ActiveStoreState(kept, now=0.0)
    subject.miss(now=0.1)
    assert not subject.may_be_forced
    subject.hear(CutoverState(5, CutoverPhase.MOVING), now=1.0)
    assert (subject.may_be_forced, subject.counts(now=1.0 + LATER)) == (True, ActiveStore.UNKNOWN)
    subject.hear(CutoverState(7, CutoverPhase.FORCED), now=50.0)
    assert (subject.word.phase, subject.counts(now=50.0)) == (
        CutoverPhase.FORCED,
        ActiveStore.CONSUL,
    )


def test_forced_state_is_ignored_outside_a_cutover():
    subject = ActiveStoreState(MOVED, now=0.0)
    subject.learn(MOVED, asked_after=MOVED)
    subject.hear(CutoverState(2, CutoverPhase.FORCED), now=1.0)
    assert subject.counts(now=1.0) is ActiveStore.SVCMESH
