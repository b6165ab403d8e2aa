"""Planned work violates no invariant of the ordinary week, and real failures do."""

import shutil

import pytest

from tests.simulation.week import schedules
from tests.simulation.week.schedules import EVENTS, random_schedule, run_schedule

PROMTOOL = shutil.which("promtool")
slow = pytest.mark.slow


@pytest.mark.parametrize(("settings", "seed"), [("default", 4), ("default", 11), ("init", 7)])
def test_random_week_violates_no_invariant(cluster, settings, seed):
    assert run_schedule(cluster, random_schedule(seed, settings), promtool=PROMTOOL) == {}


@slow
@pytest.mark.parametrize("start", ["week default s1 c1 c2", "week init s1 s2 s3 c1 c2"])
def test_week_with_every_event_violates_no_invariant(cluster, start):
    # In a secondary datacenter, ACLs would need TLS, so they come after its retirement.
    events = [name for name in EVENTS if name != "enable_acls"]
    schedule = "; ".join([start, *events, "add_datacenter", "enable_acls", "rotate_tokens"])
    assert run_schedule(cluster, schedule, promtool=PROMTOOL) == {}


@slow
@pytest.mark.skipif(not PROMTOOL, reason="promtool is not installed")
def test_crash_violates_the_invariants(cluster, monkeypatch):
    def crash(site):
        site.exit(*site.find("web"))

    monkeypatch.setitem(schedules.EVENTS, "crash", crash)
    violations = run_schedule(cluster, "week default s1 c1; crash; wait 100", promtool=PROMTOOL)
    assert violations.keys() == {
        *("lookups-succeed", "no-outage", "no-critical-alert", "warnings-are-actionable")
    }
