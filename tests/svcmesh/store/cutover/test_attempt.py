"""Step order and abort conditions of a cutover attempt."""

from svcmesh.store.cutover.attempt import HELD_S, PROGRESS_S, Attempt, Step
from svcmesh.store.cutover.cutover_state import NOTHING_SAID, CutoverState
from svcmesh.store.state.cutover_component import CutoverPhase

HOLDING = CutoverState(1, CutoverPhase.MOVING)


def holding(*guests: str) -> Attempt:
    attempt = Attempt(guests, NOTHING_SAID, now=0.0)
    assert attempt.next_step(NOTHING_SAID, now=0.0) is Step.HOLD
    assert attempt.next_step(HOLDING, now=0.0) is (Step.WAIT if guests else Step.CLOSE)
    return attempt


def test_consuls_store_is_closed_when_all_guests_let_requests_wait() -> None:
    attempt = holding("a", "b")
    attempt.note_held("a", 1, now=0.1)
    attempt.note_held("b", 7, now=0.1)
    assert attempt.next_step(HOLDING, now=0.1) is Step.WAIT
    attempt.note_held("b", 1, now=0.2)
    assert attempt.next_step(HOLDING, now=0.2) is Step.CLOSE


def test_a_guest_that_goes_on_is_named() -> None:
    attempt = holding("a", "b")
    attempt.note_held("a", 1, now=0.1)
    assert attempt.next_step(HOLDING, now=HELD_S + 0.1) is Step.GIVE_UP
    assert attempt.failure.startswith("b did not pause requests within 2 s")
    assert attempt.next_step(CutoverState(2, CutoverPhase.CONSUL), now=HELD_S + 0.2) is Step.DONE


def test_what_makes_no_progress_is_given_up() -> None:
    attempt = holding()
    attempt.note_closed(now=9.0)
    assert attempt.next_step(HOLDING, now=PROGRESS_S + 1.0) is Step.READ
    assert attempt.next_step(HOLDING, now=PROGRESS_S + 9.1) is Step.GIVE_UP


def test_a_proposal_that_was_applied_after_all_is_a_success() -> None:
    attempt = holding()
    attempt.fail("outcome unknown")
    assert attempt.next_step(CutoverState(2, CutoverPhase.SVCMESH), now=1.0) is Step.DONE


def test_who_comes_later_has_to_let_requests_wait_too_unless_the_store_is_closed() -> None:
    attempt = holding("a")
    attempt.note_held("a", 1, now=0.1)
    attempt.expect(["a", "b"], now=0.2)
    assert attempt.next_step(HOLDING, now=0.2) is Step.WAIT
    attempt.note_held("b", 1, now=0.3)
    attempt.note_closed(now=0.4)
    attempt.expect(["c"], now=0.5)
    assert attempt.next_step(HOLDING, now=0.5) is Step.READ
