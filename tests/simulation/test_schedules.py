"""Shrunk schedules that have found faults."""

import pytest

from tests.simulation.model.runner import run_schedule

SCHEDULES = {
    "server without gossip does not take leadership back": (
        "cluster s1 s2 s3 c1; write session c1 a 1; block gossip s1; wait 60; check"
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SCHEDULES)
def test_invariants_hold(cluster, name):
    assert run_schedule(cluster, SCHEDULES[name]) == {}
