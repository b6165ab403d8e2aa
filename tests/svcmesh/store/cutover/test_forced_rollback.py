"""Recording a forced rollback on servers that did not take part in it."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from svcmesh.store.cutover.cutover_state import CutoverState
from svcmesh.store.cutover.pause_tracker import FORCED_ENTRIES_MAX, record_forced_rollback
from svcmesh.store.state.commands import AnyCommand
from svcmesh.store.state.cutover_component import CutoverComponent, CutoverPhase
from svcmesh.store.state.machine import StoreState


async def report(state: StoreState, version: int) -> CutoverState:
    """Report a forced rollback to a leader with `state`, and return its cutover state."""
    cutover = state.part(CutoverComponent)

    async def propose(command: AnyCommand) -> None:
        dict(cutover.handlers)[type(command)](command, 0, 0)

    server = SimpleNamespace(state=state, commands=SimpleNamespace(propose=propose))
    await record_forced_rollback(cast("Any", server), CutoverState(version, CutoverPhase.FORCED))
    return CutoverState(cutover.version, cutover.phase)


@pytest.mark.parametrize("version", [3, 4, 9])
async def test_late_report_does_not_affect_the_next_cutover_of_new_servers(version: int) -> None:
    state = StoreState()
    cutover = state.part(CutoverComponent)
    assert (await report(state, version)).phase is CutoverPhase.CONSUL
    assert not cutover.is_closed
    for phase in (CutoverPhase.MIGRATING, CutoverPhase.SVCMESH):
        cutover.advance(phase)
        assert (await report(state, version)).phase is phase


async def test_implausible_version_causes_a_bounded_number_of_entries() -> None:
    assert await report(StoreState(), 10**8) == (FORCED_ENTRIES_MAX, CutoverPhase.CONSUL)
