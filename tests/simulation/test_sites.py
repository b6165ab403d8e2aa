"""Failover with seven datacenters, and the duration of each lookup."""

import pytest

from tests.simulation.failover.sites import run_schedule

pytestmark = pytest.mark.slow

DISTANCES = "0.09 0.03 0.2 0.15 0.28 0.06"
SCHEDULES = {
    "uplink fails beside a very near site": (
        "sites 1 0.03 0.004 0.2 0.15 0.28 0.24; wait 5; "
        "fail uplink; wait 17; repair uplink; wait 13"
    ),
    "server restarts after the sites were lost in two steps": (
        f"sites 1 {DISTANCES}; fail link 2; wait 22; fail uplink; wait 6; restart"
    ),
    "server fails while names are idle": f"sites 1 {DISTANCES}; idle 100; fail servers; wait 14",
    "three servers fail while names are idle": (
        f"sites 3 {DISTANCES}; idle 100; fail servers; wait 20"
    ),
    "idle query has a last result from an earlier outage": (
        f"sites 1 {DISTANCES}; fail link 2; wait 15; repair link; idle 100; fail link 1; wait 8"
    ),
}


@pytest.mark.parametrize("name", SCHEDULES)
def test_names_resolve_in_time_to_the_right_site(cluster, name):
    assert run_schedule(cluster, SCHEDULES[name]) == {}
