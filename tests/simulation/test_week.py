"""Planned work violates no invariant of the ordinary week, and real failures do."""

import shutil

import pytest

from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.week import aftermath, schedules
from tests.simulation.week.schedules import EVENTS, random_schedule, run_schedule
from tests.simulation.week.site import Site

PROMTOOL = shutil.which("promtool")
slow = pytest.mark.slow


@slow
@pytest.mark.parametrize(("settings", "seed"), [("default", 1022), ("default", 11), ("init", 1006)])
def test_random_week_violates_no_invariant(cluster, settings, seed):
    assert run_schedule(cluster, random_schedule(seed, settings), promtool=PROMTOOL) == {}


@pytest.mark.long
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


@slow
def test_traffic_that_does_not_return_to_idle_violates_an_invariant(cluster):
    site = Site(cluster)
    _, c1 = cluster.start("s1 c1")
    cluster.advance(10)
    idle_rate = aftermath.measure_traffic(site)
    aftermath.check_traffic(site, idle_rate)
    assert site.violations == {}

    def send_event():
        scheduler.after(0.5, send_event)
        c1.begin("PUT", "event/fire/chatter")

    send_event()
    aftermath.check_traffic(site, idle_rate)
    assert site.violations.keys() == {"traffic-is-idle"}


@pytest.mark.parametrize(
    ("refusal", "is_allowed"),
    [("100 s1", True), ("50 s1", False), ("100 s2", False)],
    ids=["in the period", "before the period", "on another agent"],
)
def test_count_of_denials_is_allowed_only_after_an_agent_without_a_token(
    cluster, refusal, is_allowed
):
    cluster.log.lines += [
        f"{refusal} [WARNING] acl: refused an RPC from the agent at 10.1.1.1: "
        "Permission denied: anonymous token lacks permission 'node:write'",
        "700 s1 [WARNING] acl: ACLs denied 6 more requests in the last 10 minutes",
    ]
    aftermath.check_log(site := Site(cluster))
    assert (site.violations == {}) is is_allowed
