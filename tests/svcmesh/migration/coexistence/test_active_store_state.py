"""The active store as derived from saved state, gossip and server responses."""

import pytest

from svcmesh.migration.coexistence.active_store_state import (
    CONFIRM_TIMEOUT_S,
    LEADER_TIMEOUT_S,
    ActiveStore,
    ActiveStoreState,
)
from svcmesh.store.cutover.cutover_state import INITIAL_STATE, CutoverState
from svcmesh.store.state.cutover_component import CutoverPhase

LATER = CONFIRM_TIMEOUT_S + 0.1
MOVING, AGAIN, MOVED = (
    CutoverState(1, CutoverPhase.MIGRATING),
    CutoverState(2, CutoverPhase.CONSUL),
    CutoverState(2, CutoverPhase.SVCMESH),
)
RETURNING, BACK = (
    CutoverState(3, CutoverPhase.ROLLING_BACK),
    CutoverState(4, CutoverPhase.ROLLED_BACK),
)


def test_consul_is_active_when_there_is_no_svcmesh_server():
    subject = ActiveStoreState(INITIAL_STATE, now=0.0)
    subject.handle_poll_failure(now=0.1)
    assert subject.active_store(now=0.1) is ActiveStore.CONSUL
    assert subject.active_store(now=1000.0) is ActiveStore.CONSUL


@pytest.mark.parametrize("kept", [INITIAL_STATE, CutoverState(2, CutoverPhase.CONSUL)])
def test_requests_pause_until_the_first_poll_returns(kept: CutoverState):
    subject = ActiveStoreState(kept, now=0.0)
    assert subject.active_store(now=0.1) is ActiveStore.MIGRATING
    subject.handle_response(CutoverState(4, CutoverPhase.SVCMESH), rumor_at_poll=kept)
    assert subject.active_store(now=0.2) is ActiveStore.SVCMESH


def test_paused_agent_resumes_only_when_the_servers_confirm():
    subject = ActiveStoreState(INITIAL_STATE, now=0.0)
    subject.handle_response(MOVING, rumor_at_poll=INITIAL_STATE)
    subject.handle_poll_failure(now=1.0)
    assert subject.active_store(now=1.1) is ActiveStore.MIGRATING
    assert subject.active_store(now=1.0 + LATER) is ActiveStore.UNKNOWN
    subject.handle_gossip(AGAIN, now=10.0)
    assert subject.active_store(now=10.0) is ActiveStore.UNKNOWN
    subject.handle_response(AGAIN, rumor_at_poll=AGAIN)
    assert subject.active_store(now=10.1) is ActiveStore.CONSUL


def test_saved_cutover_in_progress_is_unknown_until_confirmed():
    subject = ActiveStoreState(MOVING, now=0.0)
    assert subject.active_store(now=LATER) is ActiveStore.UNKNOWN
    subject.handle_response(MOVED, rumor_at_poll=MOVING)
    assert subject.active_store(now=LATER) is ActiveStore.SVCMESH


@pytest.mark.parametrize("rumor", [MOVING, MOVED])
def test_conflicting_gossip_pauses_requests_until_the_servers_respond(rumor: CutoverState):
    subject = ActiveStoreState(INITIAL_STATE, now=0.0)
    subject.handle_response(INITIAL_STATE, rumor_at_poll=INITIAL_STATE)
    subject.handle_gossip(rumor, now=5.0)
    assert subject.active_store(now=5.0) is ActiveStore.MIGRATING
    # This poll was sent before the gossip arrived.
    subject.handle_response(INITIAL_STATE, rumor_at_poll=INITIAL_STATE)
    assert subject.active_store(now=5.0 + LATER) is ActiveStore.UNKNOWN
    subject.handle_response(rumor, rumor_at_poll=rumor)
    assert subject.active_store(now=20.0) in (ActiveStore.MIGRATING, ActiveStore.SVCMESH)


def test_gossip_from_an_earlier_cluster_stays_refuted():
    subject = ActiveStoreState(INITIAL_STATE, now=0.0)
    old = CutoverState(7, CutoverPhase.SVCMESH)
    subject.handle_gossip(old, now=1.0)
    subject.handle_response(INITIAL_STATE, rumor_at_poll=old)
    assert subject.active_store(now=1.1) is ActiveStore.CONSUL
    subject.handle_gossip(old, now=2.0)
    assert subject.active_store(now=2.0) is ActiveStore.CONSUL


def test_cutover_persists_when_the_servers_lose_their_state():
    subject = ActiveStoreState(MOVED, now=0.0)
    subject.handle_response(INITIAL_STATE, rumor_at_poll=MOVED)
    assert subject.active_store(now=0.1) is ActiveStore.SVCMESH


def test_agent_that_missed_a_rollback_pauses_until_the_servers_respond():
    subject = ActiveStoreState(MOVED, now=0.0)
    assert subject.active_store(now=0.1) is ActiveStore.ROLLING_BACK
    subject.handle_poll_failure(now=0.2)
    assert subject.active_store(now=LEADER_TIMEOUT_S + 0.1) is ActiveStore.CUT_OFF
    subject.handle_response(BACK, rumor_at_poll=MOVED)
    assert subject.active_store(now=9.0) is ActiveStore.CONSUL


@pytest.mark.parametrize("rumor", [RETURNING, BACK])
def test_rollback_gossip_pauses_requests(
    rumor: CutoverState,
):
    subject = ActiveStoreState(MOVED, now=0.0)
    subject.handle_response(MOVED, rumor_at_poll=MOVED)
    assert subject.active_store(now=0.1) is ActiveStore.SVCMESH
    subject.handle_poll_failure(now=1.0)
    assert subject.active_store(now=100.0) is ActiveStore.SVCMESH
    subject.handle_gossip(rumor, now=100.0)
    assert subject.active_store(now=100.1) is ActiveStore.ROLLING_BACK


def test_forced_state_ends_a_pause_without_the_servers():
    subject = ActiveStoreState(MOVING, now=0.0)
    subject.handle_gossip(CutoverState(3, CutoverPhase.FORCED), now=50.0)
    assert subject.active_store(now=50.0) is ActiveStore.CONSUL
    # The svcmesh servers are back but have not learned of the forced state.
    subject.handle_response(MOVING, rumor_at_poll=subject.rumor)
    assert subject.active_store(now=60.0) is ActiveStore.CONSUL
    subject.handle_response(AGAIN, rumor_at_poll=subject.rumor)
    subject.handle_gossip(CutoverState(3, CutoverPhase.FORCED), now=61.0)
    assert (subject.confirmed, subject.active_store(now=61.0)) == (AGAIN, ActiveStore.CONSUL)


@pytest.mark.parametrize("kept", [INITIAL_STATE, BACK])
def test_cutover_known_only_from_gossip_can_be_forced(kept: CutoverState):
    """The svcmesh servers were lost before they reported the cutover to this agent."""
    subject = ActiveStoreState(kept, now=0.0)
    subject.handle_poll_failure(now=0.1)
    assert not subject.may_be_forced
    subject.handle_gossip(CutoverState(5, CutoverPhase.MIGRATING), now=1.0)
    assert (subject.may_be_forced, subject.active_store(now=1.0 + LATER)) == (
        True,
        ActiveStore.UNKNOWN,
    )
    subject.handle_gossip(CutoverState(7, CutoverPhase.FORCED), now=50.0)
    assert (subject.confirmed.phase, subject.active_store(now=50.0)) == (
        CutoverPhase.FORCED,
        ActiveStore.CONSUL,
    )


def test_forced_state_is_ignored_outside_a_cutover():
    subject = ActiveStoreState(MOVED, now=0.0)
    subject.handle_response(MOVED, rumor_at_poll=MOVED)
    subject.handle_gossip(CutoverState(2, CutoverPhase.FORCED), now=1.0)
    assert subject.active_store(now=1.0) is ActiveStore.SVCMESH
