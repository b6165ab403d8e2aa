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


def test_on_the_first_host_consul_counts_without_a_server_of_ours():
    guest = ActiveStoreState(NOTHING_SAID, now=0.0)
    guest.miss(now=0.1)
    assert guest.counts(now=0.1) is ActiveStore.CONSUL
    assert guest.counts(now=1000.0) is ActiveStore.CONSUL


@pytest.mark.parametrize("kept", [NOTHING_SAID, CutoverState(2, CutoverPhase.CONSUL)])
def test_requests_wait_a_moment_for_who_may_know_more_than_the_disk(kept: CutoverState):
    guest = ActiveStoreState(kept, now=0.0)
    assert guest.counts(now=0.1) is ActiveStore.MOVING
    guest.learn(CutoverState(4, CutoverPhase.SVCMESH), asked_after=kept)
    assert guest.counts(now=0.2) is ActiveStore.SVCMESH


def test_who_let_requests_wait_goes_on_only_when_our_servers_say_so():
    guest = ActiveStoreState(NOTHING_SAID, now=0.0)
    guest.learn(MOVING, asked_after=NOTHING_SAID)
    guest.miss(now=1.0)
    assert guest.counts(now=1.1) is ActiveStore.MOVING
    assert guest.counts(now=1.0 + LATER) is ActiveStore.UNKNOWN
    guest.hear(AGAIN, now=10.0)
    assert guest.counts(now=10.0) is ActiveStore.UNKNOWN
    guest.learn(AGAIN, asked_after=AGAIN)
    assert guest.counts(now=10.1) is ActiveStore.CONSUL


def test_who_starts_with_a_disk_that_says_moving_knows_nothing_until_it_is_told():
    guest = ActiveStoreState(MOVING, now=0.0)
    assert guest.counts(now=LATER) is ActiveStore.UNKNOWN
    guest.learn(MOVED, asked_after=MOVING)
    assert guest.counts(now=LATER) is ActiveStore.SVCMESH


@pytest.mark.parametrize("rumor", [MOVING, MOVED])
def test_a_members_word_stops_requests_until_our_servers_have_answered(rumor: CutoverState):
    guest = ActiveStoreState(NOTHING_SAID, now=0.0)
    guest.learn(NOTHING_SAID, asked_after=NOTHING_SAID)
    guest.hear(rumor, now=5.0)
    assert guest.counts(now=5.0) is ActiveStore.MOVING
    # This poll was sent before the gossip arrived.
    guest.learn(NOTHING_SAID, asked_after=NOTHING_SAID)
    assert guest.counts(now=5.0 + LATER) is ActiveStore.UNKNOWN
    guest.learn(rumor, asked_after=rumor)
    assert guest.counts(now=20.0) in (ActiveStore.MOVING, ActiveStore.SVCMESH)


def test_a_word_of_a_group_that_is_gone_is_refuted_once():
    guest = ActiveStoreState(NOTHING_SAID, now=0.0)
    old = CutoverState(7, CutoverPhase.SVCMESH)
    guest.hear(old, now=1.0)
    guest.learn(NOTHING_SAID, asked_after=old)
    assert guest.counts(now=1.1) is ActiveStore.CONSUL
    guest.hear(old, now=2.0)
    assert guest.counts(now=2.0) is ActiveStore.CONSUL


def test_what_has_moved_stays_so_although_our_servers_have_lost_their_state():
    guest = ActiveStoreState(MOVED, now=0.0)
    guest.learn(NOTHING_SAID, asked_after=MOVED)
    assert guest.counts(now=0.1) is ActiveStore.SVCMESH


def test_who_was_off_when_the_store_went_back_writes_nothing_before_it_is_told():
    guest = ActiveStoreState(MOVED, now=0.0)
    assert guest.counts(now=0.1) is ActiveStore.RETURNING
    guest.miss(now=0.2)
    assert guest.counts(now=LEADER_S + 0.1) is ActiveStore.CUT_OFF
    guest.learn(BACK, asked_after=MOVED)
    assert guest.counts(now=9.0) is ActiveStore.CONSUL


@pytest.mark.parametrize("rumor", [RETURNING, BACK])
def test_a_member_that_knows_of_the_way_back_stops_requests_until_our_servers_answer(
    rumor: CutoverState,
):
    guest = ActiveStoreState(MOVED, now=0.0)
    guest.learn(MOVED, asked_after=MOVED)
    assert guest.counts(now=0.1) is ActiveStore.SVCMESH
    guest.miss(now=1.0)
    assert guest.counts(now=100.0) is ActiveStore.SVCMESH
    guest.hear(rumor, now=100.0)
    assert guest.counts(now=100.1) is ActiveStore.RETURNING


def test_a_persons_word_ends_a_hold_that_our_servers_cannot_end():
    guest = ActiveStoreState(MOVING, now=0.0)
    guest.hear(CutoverState(3, CutoverPhase.FORCED), now=50.0)
    assert guest.counts(now=50.0) is ActiveStore.CONSUL
    # The svcmesh servers are back but have not learned of the forced state.
    guest.learn(MOVING, asked_after=guest.rumor)
    assert guest.counts(now=60.0) is ActiveStore.CONSUL
    guest.learn(AGAIN, asked_after=guest.rumor)
    guest.hear(CutoverState(3, CutoverPhase.FORCED), now=61.0)
    assert (guest.word, guest.counts(now=61.0)) == (AGAIN, ActiveStore.CONSUL)


@pytest.mark.parametrize("kept", [NOTHING_SAID, BACK])
def test_a_person_can_also_end_what_only_members_have_told(kept: CutoverState):
    """The svcmesh servers were lost before they reported the cutover to this agent."""
    guest = ActiveStoreState(kept, now=0.0)
    guest.miss(now=0.1)
    assert not guest.may_be_forced
    guest.hear(CutoverState(5, CutoverPhase.MOVING), now=1.0)
    assert (guest.may_be_forced, guest.counts(now=1.0 + LATER)) == (True, ActiveStore.UNKNOWN)
    guest.hear(CutoverState(7, CutoverPhase.FORCED), now=50.0)
    assert (guest.word.phase, guest.counts(now=50.0)) == (CutoverPhase.FORCED, ActiveStore.CONSUL)


def test_a_persons_word_is_none_for_who_does_not_wait():
    guest = ActiveStoreState(MOVED, now=0.0)
    guest.learn(MOVED, asked_after=MOVED)
    guest.hear(CutoverState(2, CutoverPhase.FORCED), now=1.0)
    assert guest.counts(now=1.0) is ActiveStore.SVCMESH
