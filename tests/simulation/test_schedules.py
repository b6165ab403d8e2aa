"""Shrunk schedules that have found faults."""

import pytest

from tests.simulation.model.runner import run_schedule

SCHEDULES = {
    "server without gossip does not take leadership back": (
        "cluster s1 s2 s3 c1; write session c1 a 1; block gossip s1; wait 60; check"
    ),
    "doctor logs no traceback in a secondary datacenter without servers": (
        "cluster s1 t1 d1 init; kill t1; kill d1; start d1; wait 46"
    ),
    "restored session ends if its node never returns": (
        "cluster s1; write session s1 a 1; save s1; restore s1; kill s1; rename s1; check"
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SCHEDULES)
def test_invariants_hold(cluster, name):
    assert run_schedule(cluster, SCHEDULES[name]) == {}
