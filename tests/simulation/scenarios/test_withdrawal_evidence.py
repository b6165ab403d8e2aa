"""Missing or old evidence never makes a name withdrawn, and a known reason lasts."""

import pytest

from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.scenarios.outages import EXPIRING, keep_asking, reasons, withdrawn
from tests.simulation.scenarios.withdrawn_names import BLUE, act, assert_state

slow = pytest.mark.slow


@slow
@pytest.mark.parametrize("removal", ["automatic", "deregister a", "untag a"])
def test_outage_outlasts_the_return_of_a_host_that_was_cut_off(cluster, removal):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    c1.register("web", 80, ID="a", Tags=["blue"], Check=EXPIRING)
    keep_asking(cluster, c2, 6, "blue.web.service")
    cluster.isolate(c1)
    act(cluster, s1, c1, "fail a" if removal == "automatic" else removal)
    keep_asking(cluster, c2, 100, "blue.web.service")
    cluster.heal()
    keep_asking(cluster, c2, 60, "blue.web.service")
    assert "c1" in s1.members()
    assert_state(s1, True)


@slow
def test_deregistration_right_after_the_return_of_a_host_is_a_withdrawal(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    act(cluster, s1, c1, "register a")
    cluster.isolate(c1)
    keep_asking(cluster, c2, 40)
    cluster.heal()
    cluster.wait_until(lambda: all(one.dns("web.service").values for one in (s1, c2)))
    cluster.advance(3)
    act(cluster, s1, c1, "deregister a")
    keep_asking(cluster, c2, 30)
    assert_state(s1, False)


@slow
def test_client_that_was_cut_off_does_not_turn_a_withdrawal_into_an_outage(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    act(cluster, s1, c1, "register a, wait")
    cluster.isolate(c2)
    act(cluster, s1, c1, "deregister a")
    keep_asking(cluster, c2, 90)
    cluster.heal()
    keep_asking(cluster, c2, 60)
    assert_state(s1, False)


@slow
@pytest.mark.parametrize(
    ("history", "is_outage"),
    [
        ("register a, deregister a, register a", True),
        ("register a, register b, deregister b", True),
        ("register b, crash b, register a, wait, maint-host", False),
    ],
)
@pytest.mark.parametrize("restarts_client", [False, True])
def test_server_that_does_not_list_a_dead_host_learns_its_state_from_clients(
    cluster, history, is_outage, restarts_client
):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    for step in history.split(", "):
        act(cluster, s1, c1, step)
        keep_asking(cluster, c2, 3)
    keep_asking(cluster, c2, 12)
    c1.power_off()
    s1.power_off()
    keep_asking(cluster, c2, 60)
    s1.start()
    if restarts_client:
        c2.restart()
    keep_asking(cluster, c2, 60)
    assert_state(s1, is_outage)


@slow
def test_withdrawal_on_disk_is_forgotten_as_soon_as_the_name_answers(cluster):
    s1, c1 = cluster.start("s1 c1")
    act(cluster, s1, c1, "register a, deregister a")
    keep_asking(cluster, s1, 66)
    act(cluster, s1, c1, "register a")
    keep_asking(cluster, s1, 15)
    c1.power_off()
    s1.power_off()
    s1.start()
    keep_asking(cluster, s1, 60)
    assert_state(s1, True)


@slow
def test_old_withdrawal_of_a_tag_stays_outdated_after_later_changes_to_the_service(cluster):
    s1, c1 = cluster.start("s1 c1")
    s1.register("web", 81, ID="green", Check=None)
    act(cluster, s1, c1, "register a, deregister a, register a, wait")
    s1.stop()
    c1.power_off()
    s1.start()
    cluster.advance(60)
    s1.register("web", 82, ID="another")
    keep_asking(cluster, s1, 30, "blue.web.service")
    assert_state(s1, True)


@pytest.mark.parametrize("is_switched_later", [False, True])
def test_switch_to_a_tag_that_was_withdrawn_earlier_is_an_outage(cluster, is_switched_later):
    (s1,) = cluster.start("s1")
    s1.register("web", 81, ID="green", Tags=["green"])
    act(cluster, s1, s1, "register a, deregister a")
    keep_asking(cluster, s1, 15 if is_switched_later else 3)
    s1.put("routing/web", BLUE)
    keep_asking(cluster, s1, 9)
    assert_state(s1, is_switched_later)


@pytest.mark.parametrize("name", ["web.service", "blue.web.service"])
@pytest.mark.parametrize("steps", ["register a", pytest.param("register a, fail a", marks=slow)])
def test_old_name_of_a_renamed_instance_is_withdrawn_unless_it_had_failed(cluster, name, steps):
    s1, c1 = cluster.start("s1 c1")
    act(cluster, s1, c1, steps)
    c1.register("shop", 80, ID="a", Tags=["blue"], Check={"CheckID": "new", "TTL": "1h"})
    c1.put("agent/check/deregister/service:a")
    c1.put("agent/check/pass/new")
    keep_asking(cluster, s1, 9, name)
    assert_state(s1, "fail" in steps)
    assert reasons(s1, "web") == ["when it was renamed"]


@slow
@pytest.mark.parametrize("fault", ["none", "new ID", "same ID"])
def test_instance_that_is_gone_after_a_restart_is_an_outage_if_the_agent_crashed(cluster, fault):
    s1, c1 = cluster.add("s1 c1", leave_on_terminate=False)
    c1.settings["services"] = [{"name": "web", "port": 80}]
    cluster.launch([s1, c1])
    keep_asking(cluster, s1, 6)
    c1.stop() if fault == "none" else c1.power_off()
    if fault == "new ID":
        c1.wipe()
    del c1.settings["services"]
    c1.start()
    keep_asking(cluster, s1, 45)
    assert_state(s1, fault != "none")


def test_failure_is_known_although_the_deregistration_overtakes_it(cluster):
    s1, c1 = cluster.start("s1 c1")
    act(cluster, s1, c1, "register a")
    cluster.isolate(c1)
    act(cluster, s1, c1, "fail a, deregister a")
    cluster.heal()
    keep_asking(cluster, s1, 15)
    assert_state(s1, True)
    assert reasons(s1, "web") == reasons(c1, "web") == ["while check service:a was critical"]


@slow
def test_sidecar_of_a_drained_instance_is_not_reported_as_failed(cluster):
    s1, c1 = cluster.start("s1 c1")
    sidecar = {"Checks": [{"Name": "alias", "AliasService": "a"}]}
    c1.register("web", 80, ID="a", Connect={"SidecarService": sidecar})
    cluster.wait_until(lambda: s1.dns("web.connect").values)
    cluster.isolate(c1)
    act(cluster, s1, c1, "maint a, deregister a")
    cluster.heal()
    cluster.wait_until(lambda: not s1.dns("web.connect").values)
    cluster.advance(2)
    assert reasons(s1, "web-sidecar-proxy") == ["on request, not by a health check"]


def test_crash_of_a_sidecar_is_not_explained_by_a_deployment_of_its_service(cluster):
    (s1,) = cluster.start("s1")
    act(cluster, s1, s1, "register a, deregister a")
    s1.register("web", 80, Connect={"SidecarService": {"Checks": [{"TTL": "1h"}]}})
    s1.put("agent/check/pass/service:web-sidecar-proxy")
    keep_asking(cluster, s1, 3, "web.connect")
    act(cluster, s1, s1, "crash web-sidecar-proxy")
    keep_asking(cluster, s1, 9, "web.connect")
    assert_state(s1, True)


@slow
def test_reason_is_passed_on_when_all_agents_that_saw_it_are_replaced(cluster):
    s1, c1 = cluster.start("s1 c1")
    s1.put("routing/web", BLUE)
    act(cluster, s1, c1, "register a, deregister a")
    c1.leave()
    (c2,) = cluster.start("c2")
    servers = [s1]

    def ask_and_scrape():
        scheduler.after(5, ask_and_scrape)
        c2.begin("GET", "health/service/web?routed")
        for server in servers:
            server.begin("GET", "agent/metrics/services")

    ask_and_scrape()
    for name in "s2", "s3":
        servers += cluster.start(name)
        cluster.advance(30)
        cluster.retire(servers.pop(0))
        cluster.advance(60)
        assert withdrawn(servers[0]) == ["web"]


@slow
@pytest.mark.parametrize("option", ["", "prune"])
def test_force_leave_before_the_failure_is_detected_is_an_outage(cluster, option):
    s1, c1, _ = cluster.start("s1 c1 c2")
    act(cluster, s1, c1, "register a")
    c1.power_off()
    s1.put(f"agent/force-leave/c1?{option}")
    keep_asking(cluster, s1, 30)
    assert_state(s1, True)


@slow
@pytest.mark.parametrize(
    "steps",
    [
        "maint-host, deregister a, wait, register a, deregister a",
        "maint a, wait, register b, deregister b, deregister a",
    ],
)
def test_withdrawal_holds_although_an_instance_was_registered_during_maintenance(cluster, steps):
    s1, c1 = cluster.start("s1 c1")
    act(cluster, s1, c1, f"register a, wait, {steps}")
    keep_asking(cluster, c1, 15)
    assert_state(s1, False)
    assert_state(c1, False)


@slow
def test_withdrawal_holds_on_agents_that_disagree_on_when_maintenance_began(cluster):
    s1, c1 = cluster.start("s1 c1")
    act(cluster, s1, c1, "register a, maint a, leave, wait, start, wait")
    act(cluster, s1, s1, "register b, deregister b, wait")
    act(cluster, s1, c1, "deregister a")
    keep_asking(cluster, s1, 15)
    assert_state(s1, False)
    assert_state(c1, False)


@slow
@pytest.mark.parametrize("missed", ["deregister a", "kill"])
def test_server_learns_a_withdrawal_that_it_missed_after_a_reboot_in_maintenance(cluster, missed):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    act(cluster, s1, c1, "register a, maint a, leave, wait, start, wait")
    if missed == "deregister a":
        act(cluster, s1, c1, "register b, deregister b, wait")
    s1.stop()
    act(cluster, s1, c1, missed)
    s1.start()
    keep_asking(cluster, c2, 45)
    assert_state(s1, False)


@pytest.mark.parametrize("is_outage", [False, True])
def test_state_outlasts_a_policy_change_during_maintenance(cluster, is_outage):
    (s1,) = cluster.start("s1")
    act(cluster, s1, s1, "register a, maint a")
    if is_outage:
        act(cluster, s1, s1, "register b, crash b")
    cluster.advance(15)
    s1.put("routing/web", BLUE)
    if not is_outage:
        act(cluster, s1, s1, "deregister a")
    keep_asking(cluster, s1, 9)
    assert_state(s1, is_outage)


def test_deleting_a_policy_does_not_revive_a_crash_that_it_had_repaired(cluster):
    (s1,) = cluster.start("s1")
    act(cluster, s1, s1, "register a, crash a")
    s1.register("shop", 81, Check=None)
    s1.put("routing/web", {"Targets": [{"Name": "shop", "Weight": 1}]})
    keep_asking(cluster, s1, 15)
    s1.put("agent/service/deregister/shop")
    keep_asking(cluster, s1, 15)
    assert_state(s1, False)
    s1.delete("routing/web")
    keep_asking(cluster, s1, 15)
    assert_state(s1, False)


@slow
def test_agent_that_starts_during_maintenance_does_not_let_it_explain_a_later_crash(cluster):
    s1, c1 = cluster.start("s1 c1")
    act(cluster, s1, c1, "register a, register b, wait, maint a, crash b, wait, wait")
    (c2,) = cluster.start("c2")
    keep_asking(cluster, c1, 15)
    assert_state(s1, True)
    assert_state(c2, True)


@slow
@pytest.mark.parametrize("absence", ["restart", "partition"])
def test_maintenance_that_an_agent_missed_is_later_than_a_crash_that_it_saw(cluster, absence):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    act(cluster, s1, c1, "register a, register b, crash b, wait")
    c2.stop() if absence == "restart" else cluster.isolate(c2)
    act(cluster, s1, c1, "wait, maint a, wait")
    c2.start() if absence == "restart" else cluster.heal()
    keep_asking(cluster, c2, 45)
    assert_state(c2, False)


@slow
@pytest.mark.parametrize("absence", ["restart", "partition"])
def test_maintenance_that_an_agent_missed_does_not_explain_a_later_crash(cluster, absence):
    s1, c1, c2, dead_host = cluster.start("s1 c1 c2 c3")
    dead_host.power_off()
    cluster.advance(30)
    act(cluster, s1, c1, "register a, register b, wait")
    c2.stop() if absence == "restart" else cluster.isolate(c2)
    act(cluster, s1, c1, "wait, maint a, crash b, wait, wait")
    c2.start() if absence == "restart" else cluster.heal()
    keep_asking(cluster, c1, 30)
    assert_state(s1, True)
    assert_state(c2, True)
