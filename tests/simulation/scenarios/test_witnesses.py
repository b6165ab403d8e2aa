"""An agent that was absent changes neither a withdrawal nor an outage that others have seen."""

from functools import partial

import pytest

from svcmesh.catalog import catalog
from tests.simulation.scenarios.outages import keep_asking, reasons
from tests.simulation.scenarios.withdrawn_names import act, assert_state

pytestmark = pytest.mark.slow
NAME = "blue.web.service"


def configure(monkeypatch, **settings):
    monkeypatch.setattr(catalog, "ReplicaConfig", partial(catalog.ReplicaConfig, **settings))


@pytest.mark.parametrize(
    ("removal", "has_firewall"),
    [("deregister a", True), ("untag a", False), ("crash a", True)],
)
def test_server_that_saw_a_removal_outranks_clients_that_return(cluster, removal, has_firewall):
    s1, c1, c2, c3, _ = cluster.start("s1 c1 c2 c3 c4")
    act(cluster, s1, c1, "register a")
    keep_asking(cluster, c2, 3, NAME)
    cluster.isolate(c2, c3)
    cluster.advance(40)
    if has_firewall:
        cluster.cut(s1, c1)
    act(cluster, s1, c1, f"{removal}, wait")
    cluster.heal()
    cluster.wait_until(lambda: len(c2.members()) == 5)
    keep_asking(cluster, c2, 30, NAME)
    assert_state(s1, removal == "crash a")
    assert_state(c2, removal == "crash a")


@pytest.mark.parametrize(
    ("steps", "asker", "is_outage"),
    [
        ("crash a", "s1", True),
        ("deregister a", "s1", False),
        ("crash a, register b, deregister b", "c2", False),
        ("deregister a, register b, crash b", "c2", True),
    ],
)
def test_paused_server_learns_the_reason_from_the_owner_or_a_witness(
    cluster, steps, asker, is_outage
):
    s1, c1, _ = cluster.start("s1 c1 c2")
    act(cluster, s1, c1, "register a")
    s1.pause()
    act(cluster, s1, c1, f"wait, wait, {steps}, wait, wait")
    s1.resume()
    keep_asking(cluster, cluster[asker], 60)
    assert_state(s1, is_outage)


@pytest.mark.parametrize(
    ("steps", "is_outage"), [("maint a, wait, crash b", True), ("crash b, wait, maint a", False)]
)
def test_witness_decides_whether_a_crash_followed_maintenance(cluster, steps, is_outage):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    act(cluster, s1, c1, "register a, register b")
    s1.pause()
    act(cluster, s1, c1, f"wait, {steps}, wait")
    s1.resume()
    keep_asking(cluster, c2, 45)
    assert_state(s1, is_outage)


@pytest.mark.parametrize("asker", ["s1", "c2"])
def test_removal_whose_tombstone_was_purged_is_an_outage_without_a_witness(
    cluster, monkeypatch, asker
):
    configure(monkeypatch, tombstone_s=5.0)
    s1, c1, _, c3 = cluster.start("s1 c1 c2 c3")
    act(cluster, s1, c1, "register a")
    cluster.isolate(s1, c3)
    act(cluster, s1, c1, "wait, deregister a, wait")
    cluster.heal()
    cluster.wait_until(lambda: s1.get("catalog/service/web") == [])
    keep_asking(cluster, cluster[asker], 30)
    assert_state(s1, asker == "s1")
    assert reasons(s1, "web") == ["for an unknown reason, while this agent was out of contact"]


@pytest.mark.parametrize(
    ("while_cut_off", "afterward"),
    [
        ("deregister a, wait, wait, wait", "wait"),
        ("wait, wait, wait, deregister a, wait", "wait"),
        ("wait, wait", "wait, deregister a"),
    ],
)
def test_removal_in_a_large_pool_is_an_outage_only_while_its_host_is_cut_off(
    cluster, monkeypatch, while_cut_off, afterward
):
    configure(monkeypatch, broadcast_peers_max=1)
    s1, c1, *others = cluster.start("s1 c1 c2 c3")
    act(cluster, s1, c1, "register a")
    cluster.isolate(c1)
    act(cluster, s1, c1, while_cut_off)
    cluster.heal()
    cluster.wait_until(lambda: "c1" in s1.members())
    act(cluster, s1, c1, afterward)
    for node in *others, c1:
        keep_asking(cluster, node, 12)
    assert_state(s1, "deregister" in while_cut_off)
