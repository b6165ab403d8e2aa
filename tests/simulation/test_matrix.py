"""Crosses every event with writing and deleting every kind of record."""

import pytest

from svcmesh.catalog.replica.repair.requests import STREAMS_S
from tests.simulation.model.events import EVENTS
from tests.simulation.model.runner import run_schedule
from tests.simulation.model.schedules import matrix_schedule

CASES = [(name, role) for name, event in EVENTS.items() for role in event.roles.split()]


@pytest.mark.slow
@pytest.mark.parametrize("settings", ["default", "init"])
@pytest.mark.parametrize(("event", "role"), CASES)
def test_invariants_hold(cluster, event, role, settings):
    schedule = matrix_schedule(EVENTS[event], role, is_secure=settings == "init")
    if event == "late-join":
        # Agents of a new cluster may reply to each other by TCP for a while. See "A peer replies
        # late to the agent's previous process" in catalog-guarantees.md#limits-of-the-first-sync
        schedule = schedule.replace("settle;", f"settle; wait {STREAMS_S:g};", 1)
    violations = run_schedule(cluster, schedule)
    assert not violations, f"{violations}\nin: {schedule}"
