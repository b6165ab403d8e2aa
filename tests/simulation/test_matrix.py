"""Crosses every event with writing and deleting every kind of record."""

import pytest

from tests.simulation.model.events import EVENTS
from tests.simulation.model.runner import run_schedule
from tests.simulation.model.schedules import matrix_schedule

CASES = [(name, role) for name, event in EVENTS.items() for role in event.roles.split()]


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("settings", ["default", "init"])
@pytest.mark.parametrize(("event", "role"), CASES)
def test_invariants_hold(cluster, event, role, settings):
    schedule = matrix_schedule(EVENTS[event], role, is_secure=settings == "init")
    violations = run_schedule(cluster, schedule)
    assert not violations, f"{violations}\nin: {schedule}"
