"""Which hosts are listed as failed after all agents were down, or after an agent has left."""

import signal

import pytest

from tests.simulation.node import FAILED

pytestmark = pytest.mark.slow


def power_cycle(cluster, nodes, *, then_s):
    for node in nodes:
        node.power_off()
    for node in nodes:
        node.start()
    cluster.advance(then_s)


def failed_on(*nodes):
    return [node.members(FAILED) for node in nodes]


def test_hosts_that_die_in_a_power_cut_are_failed_until_they_return_or_are_removed(cluster):
    s1, s2, s3, c1, c2, c3 = cluster.start("s1 s2 s3 c1 c2 c3")
    c3.leave()
    cluster.advance(10)
    survivors = s1, s2, c1
    s3.power_off()
    c2.power_off()
    power_cycle(cluster, survivors, then_s=60)
    assert failed_on(*survivors) == [[]] * 3
    power_cycle(cluster, survivors, then_s=150)
    assert failed_on(*survivors) == [["c2", "s3"]] * 3

    c1.put("agent/force-leave/c2")
    s3.start()
    cluster.advance(30)
    power_cycle(cluster, survivors, then_s=150)
    assert failed_on(*survivors) == [[]] * 3
    assert s1.voters() == ["s1", "s2", "s3"]


def test_power_cut_after_days_without_a_change_lists_the_dead_host(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    cluster.skip(hours=100)
    cluster.advance(90)
    c2.power_off()
    power_cycle(cluster, (s1, c1), then_s=150)
    assert failed_on(s1, c1) == [["c2"]] * 2


@pytest.mark.parametrize(
    ("hours", "removals_max"),
    [(0.2, 4096), (80, 4096), (0.2, 1)],
    ids=["remembered", "expired", "evicted"],
)
def test_hosts_that_were_removed_while_a_server_was_off_are_not_failed(
    cluster, monkeypatch, hours, removals_max
):
    monkeypatch.setattr("gossip.serf.removals.REMOVALS_MAX", removals_max)
    s1, s2, s3, c1, c2 = cluster.start("s1 s2 s3 c1 c2")
    cluster.advance(10)
    s3.power_off()
    c1.leave()
    c2.power_off()
    cluster.advance(40)
    for name in "c1", "c2":
        s1.put(f"agent/force-leave/{name}?prune")
    cluster.skip(hours=hours)
    cluster.advance(40)
    s3.start()
    cluster.advance(150)
    assert failed_on(s1, s2, s3) == [[]] * 3


def test_planned_shutdown_lists_a_missing_server_but_no_client(cluster):
    s1, s2, s3, c1 = cluster.start("s1 s2 s3 c1")
    cluster.advance(10)
    for group in (s1, s2, s3), (c1,):
        for node in group:
            node.send_signal(signal.SIGTERM)
        cluster.advance(3)
    cluster.advance(30)
    s3.power_off()
    c1.power_off()
    cluster.skip(hours=10)
    power_cycle(cluster, (s1, s2), then_s=150)
    assert failed_on(s1, s2) == [["s3"]] * 2


@pytest.mark.parametrize(
    ("how", "is_join_removed", "expected"),
    [("leave", True, []), ("stop", True, []), ("stop", False, ["c2"])],
)
def test_agent_lists_failed_members_only_if_it_may_dial_its_former_peers(
    cluster, how, is_join_removed, expected
):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    c2.power_off()
    cluster.wait_until(lambda: c1.members(FAILED))
    cluster.advance(3)
    getattr(c1, how)()
    if is_join_removed:
        c1.settings["retry_join"] = []
    cluster.isolate(c1)
    c1.start()
    assert c1.members(FAILED) == expected

    cluster.heal()
    c1.put(f"agent/join/{s1.ip}")
    cluster.wait_until(lambda: c1.members(FAILED) == ["c2"])
