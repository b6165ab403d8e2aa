"""The model excuses a documented limit, but finds the same behavior in a similar situation."""

import pytest

from svcmesh.catalog.readiness import Readiness, State, Sync
from svcmesh.diagnostics.detectors.services import CatalogProblems
from svcmesh.dns.directory import CatalogDirectory
from svcmesh.dns.readiness import DnsReadiness
from svcmesh.routing import evaluation
from tests.simulation.failover import sites
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.model.runner import run_schedule
from tests.simulation.week import operations
from tests.simulation.week import schedules as week

pytestmark = pytest.mark.slow

CLIENTS = "c1 c2 c3 c4 stay"
RESTART = "wait 45; power_off c4; start c4; wait 20"
DISTANCES = "0.09 0.03 0.2 0.15 0.28 0.06"
NEAREST = ["dc3", "dc7", "dc2"]
"""The three nearest datacenters at those distances."""
POLICIES = {"web.service", "db.service"}


def has_restarted():
    """Return whether the running code belongs to an agent that the schedule has restarted."""
    return scheduler.process.started_at > 45


def answer_during_sync(monkeypatch):
    """Make a restarted agent answer DNS queries from its own catalog before it has synced."""
    is_ready = DnsReadiness.is_ready
    monkeypatch.setattr(DnsReadiness, "is_ready", lambda self: has_restarted() or is_ready(self))


def test_short_answers_from_the_only_server_without_gossip_are_excused(cluster):
    assert run_schedule(cluster, f"cluster s1 {CLIENTS}; block gossip s1; {RESTART}") == {}


@pytest.mark.parametrize(
    "situation",
    [
        f"cluster s1 {CLIENTS}",
        f"cluster s1 {CLIENTS}; block rpc s1",
        f"cluster s1 s2 s3 {CLIENTS}; block gossip s1",
    ],
)
def test_short_dns_answers_are_found_unless_the_only_server_lacks_gossip(
    cluster, monkeypatch, situation
):
    answer_during_sync(monkeypatch)
    assert "over DNS" in run_schedule(cluster, f"{situation}; {RESTART}")["whole-answer"]


@pytest.mark.parametrize(("syncs_for_s", "violations"), [(9, set()), (13, {"whole-answer"})])
def test_short_answers_beside_that_server_are_excused_for_only_ten_seconds(
    cluster, monkeypatch, syncs_for_s, violations
):
    current_state, service = Readiness._current_state, CatalogDirectory.service

    def is_slow():
        return has_restarted() and scheduler.now < scheduler.process.started_at + syncs_for_s

    def late_state(self):
        return State(Sync.SYNCING, self.observed.contact) if is_slow() else current_state(self)

    def late_service(self, name, tag):
        return service(self, "unknown" if is_slow() else name, tag)

    answer_during_sync(monkeypatch)
    monkeypatch.setattr(Readiness, "_current_state", late_state)
    monkeypatch.setattr(CatalogDirectory, "service", late_service)
    monkeypatch.setattr(CatalogDirectory, "is_partial", False)
    schedule = f"cluster s1 {CLIENTS}; block gossip s1; wait 45; power_off c4; start c4; wait 14"
    assert run_schedule(cluster, schedule).keys() == violations


def restart_as(changes):
    return f"cluster s1 c1; wait 45; power_off s1; {changes}; start s1; wait 20"


def test_wait_for_the_former_name_of_a_renamed_and_moved_agent_is_excused(cluster):
    assert run_schedule(cluster, restart_as("rename s1; move s1")) == {}
    assert any("'s1' has conflicting node ID" in line for line in cluster.log.lines)


@pytest.mark.parametrize(
    ("changes", "waits_s"), [("rename s1", 8), ("move s1", 8), ("rename s1; move s1", 19)]
)
def test_other_waits_after_a_new_name_or_address_are_found(cluster, monkeypatch, changes, waits_s):
    current_state = Readiness._current_state

    def late_state(self):
        is_slow = has_restarted() and scheduler.now < scheduler.process.started_at + waits_s
        return State(Sync.SYNCING, self.observed.contact) if is_slow else current_state(self)

    monkeypatch.setattr(Readiness, "_current_state", late_state)
    assert "start-ends" in run_schedule(cluster, restart_as(changes))


@pytest.mark.long
@pytest.mark.parametrize(
    ("server_count", "steps", "skipped_count"),
    [
        (3, "fail servers; wait 25", 1),
        (3, "fail servers; wait 25", 2),
        (3, "wait 3; fail servers; wait 25", 1),
        (1, "fail servers; wait 25", 1),
        (3, "fail servers; wait 5; repair servers; wait 14", 1),
    ],
    ids=["second choice", "third choice", "name in use", "only server", "after the return"],
)
def test_policy_that_skips_its_first_datacenter_without_servers_is_found(
    cluster, monkeypatch, server_count, steps, skipped_count
):
    all_stages, idle, fail = evaluation._all_stages, sites.SiteSteps.idle, sites.SiteSteps.fail
    skipped, chosen = NEAREST[:skipped_count], NEAREST[skipped_count]

    def farther_stages(policy, source, is_unreachable):
        stages = all_stages(policy, source, lambda name: name in skipped or is_unreachable(name))
        return (stage for stage in stages if not any(name in repr(stage) for name in skipped))

    def look_up_and_idle(self, duration_s):
        for name in sorted(POLICIES):
            cluster["c1"].dns(f"{name}.{chosen}")  # The agent keeps this result for the outage.
        idle(self, duration_s)

    def fail_and_skip(self, what):
        monkeypatch.setattr(evaluation, "_all_stages", farther_stages)
        fail(self, what)

    monkeypatch.setattr(sites.SiteSteps, "idle", look_up_and_idle)
    monkeypatch.setattr(sites.SiteSteps, "fail", fail_and_skip)
    found = sites.run_schedule(cluster, f"sites {server_count} {DISTANCES}; idle 100; {steps}")
    assert found.keys() >= POLICIES, found


def reboot_twice(cluster, monkeypatch, hosts):
    """Reboot c1 twice, and return what `doctor` reports for too long. Each client runs `web`."""
    monkeypatch.setattr(operations, "_choose_host", lambda site: cluster["c1"])
    schedule = f"week init s1 {hosts}; reboot; wait 20; reboot"
    return week.run_schedule(cluster, schedule, promtool=None).get("doctor-is-quiet", "")


def test_service_whose_only_host_flaps_is_excused(cluster, monkeypatch):
    assert reboot_twice(cluster, monkeypatch, "c1") == ""


def test_flapping_service_with_a_steady_host_is_found(cluster, monkeypatch):
    monkeypatch.setattr(CatalogProblems, "_has_own_problem", lambda *_: True)
    assert "flapping web:" in reboot_twice(cluster, monkeypatch, "c1 c2")


def test_flapping_for_over_ten_minutes_is_found(cluster, monkeypatch):
    monkeypatch.setattr("svcmesh.catalog.history.flapping.QUIET_S", 900.0)
    assert "flapping" in reboot_twice(cluster, monkeypatch, "c1")
