"""The members that the local member may suspect after it has lost its hub, m1."""

import pytest

from gossip.swim.effects import OpenTcpPing
from gossip.swim.hubs.topology import cause_for
from gossip.swim.tcp_ping import NO_RESPONSE
from gossip.wire.messages import Ack, Ping
from tests.gossip.machines import ME, address, alive, suspect
from tests.gossip.swim.hubs.bench import TAGS, HubBench, recipients


def started(roles, **settings):
    bench = HubBench(roles, **settings)
    bench.notice_roles()
    return bench


def block_m2(bench):
    bench.silent.add(address(2))
    bench.tcp_failures[address(2)] = NO_RESPONSE


def with_blocked_member(*, open_s=10, blocked_s=3):
    bench = started("o Ho")
    bench.run_for(open_s)
    block_m2(bench)
    bench.receive(alive(2, 2, tags=TAGS["d"]))
    bench.run_for(blocked_s)
    return bench


def lose_hub(bench, how="suspect"):
    if how == "restart":
        bench.receive(alive(1, 2, tags=TAGS["R"]))
        how = "suspect"
    bench.put(1, how)


def may_suspect_after(bench, duration_s):
    bench.run_for(duration_s)
    return bench.topology.may_suspect("m2")


@pytest.mark.parametrize(
    ("open_s", "blocked_s", "expected"), [(10, 84, True), (10, 86, False), (9, 3, False)]
)
def test_recently_reachable_member_may_be_suspected_after_ten_seconds(open_s, blocked_s, expected):
    bench = with_blocked_member(open_s=open_s, blocked_s=blocked_s)
    lose_hub(bench)
    assert not may_suspect_after(bench, 9.5)
    assert may_suspect_after(bench, 1) is expected


def test_lost_path_counts_as_a_third_accusation_and_so_gives_the_shortest_timeout():
    bench = with_blocked_member()
    for number in 3, 4:
        bench.receive(alive(number, 1))
    lose_hub(bench)
    assert may_suspect_after(bench, 11)
    for accuser in "m3", "m4":
        bench.receive(suspect("m2", 2, accuser))
    bench.run_for(2)
    bench.receive(alive(3, 1))  # A member that receives nothing would wait longer.
    bench.run_for(2.5)
    assert bench.state(2) == "dead"


def test_return_of_a_hub_ends_the_outage_and_the_next_one_waits_again():
    bench = with_blocked_member()
    lose_hub(bench)
    assert may_suspect_after(bench, 11)
    bench.receive(alive(1, 2, tags=TAGS["H"]))
    assert not may_suspect_after(bench, 0)
    lose_hub(bench)
    assert not may_suspect_after(bench, 9)


@pytest.mark.parametrize("how", ["restart", "left"])
def test_announced_stop_never_makes_a_new_firewall_a_partition(how):
    bench = with_blocked_member()
    lose_hub(bench, how)
    assert not may_suspect_after(bench, 120)


def test_neighbor_that_falls_silent_just_before_an_announced_stop_is_suspected_late():
    bench = started("o Hd")
    bench.answer(bench.receive(Ack(0), address(2)))
    block_m2(bench)
    lose_hub(bench, "restart")
    assert not may_suspect_after(bench, 89)
    assert may_suspect_after(bench, 2)


def test_member_that_still_connects_to_the_local_one_is_not_beyond_a_partition():
    bench = with_blocked_member()
    lose_hub(bench)
    bench.swim.handle_tcp_ping(Ping(1, ME, address(2).packed, address(2).port, "m2"))
    assert not may_suspect_after(bench, 20)


@pytest.mark.parametrize(("how", "wait_s"), [("suspect", 11), ("restart", 91)])
def test_neighbor_that_connects_and_then_dies_before_its_check_may_be_suspected(how, wait_s):
    bench = started("o Hd")
    bench.answer(bench.receive(Ack(0), address(2)))
    block_m2(bench)
    lose_hub(bench, how)
    bench.swim.handle_tcp_ping(Ping(1, ME, address(2).packed, address(2).port, "m2"))
    assert may_suspect_after(bench, wait_s)


def test_udp_ack_shows_an_open_path_only_while_a_firewall_would_track_the_flow():
    bench = with_blocked_member(open_s=0)
    lose_hub(bench)
    bench.receive(Ack(0), address(2))
    assert may_suspect_after(bench, 19)
    assert not may_suspect_after(bench, 3)


def test_tcp_ack_shows_an_open_path_for_the_whole_outage():
    bench = started("o Hd")
    lose_hub(bench, "left")
    assert may_suspect_after(bench, 3)
    block_m2(bench)
    assert may_suspect_after(bench, 60)


def test_path_whose_first_check_after_the_loss_fails_is_checked_again_soon():
    bench = with_blocked_member(open_s=0)
    lose_hub(bench)
    assert not may_suspect_after(bench, 3)
    bench.tcp_failures.clear()
    assert may_suspect_after(bench, 3)


@pytest.mark.parametrize(("others", "delays"), [(0, [20, 40, 60]), (27, [30, 60])])
def test_open_path_is_checked_less_often_in_a_large_pool_and_until_it_fails(others, delays):
    bench = started("o Hd" + "o" * others)
    bench.answer(bench.receive(Ack(0), address(2)))
    assert bench.delays(OpenTcpPing, 60) == delays
    assert not bench.topology.has_path("m2")
    block_m2(bench)
    assert len(bench.delays(OpenTcpPing, 90)) == 1


def test_dependent_that_finds_no_hub_in_ten_seconds_watches_three_neighbors():
    bench = started("d " + "d" * 9)
    assert not bench.delays(OpenTcpPing, 9.9)
    bench.run_for(3)
    assert len(bench.topology.direct) == 9
    assert len(recipients(Ping, bench.run_for(10))) == pytest.approx(30, abs=3)


def test_dependent_has_no_hub_from_three_silent_intervals_until_the_next_ping():
    bench = started("d Hd")
    ping = Ping(1, ME, address(1).packed, address(1).port, "m1")
    for _ in range(2):
        bench.receive(ping, address(1))
        bench.run_for(3)
        assert bench.topology.sync_partners() == ["m1"]
        bench.run_for(1)
        assert not bench.topology.sync_partners()


def test_stall_of_a_dependent_is_not_a_loss_of_its_hub():
    bench = started("d Hd")
    bench.receive(Ack(0), address(1))
    bench.now += 5
    bench.step()
    assert bench.topology.has_hub


def test_reported_member_is_tested_by_tcp_although_it_answers_by_udp():
    bench = HubBench("o Ho2")
    bench.tcp_failures[address(2)] = NO_RESPONSE
    bench.notice_roles()
    bench.run_for(1)
    assert bench.causes() == [cause_for("m2")]


def test_dependent_keeps_its_role_until_its_blocked_path_also_passes_tcp():
    bench = started("o Ho")
    block_m2(bench)
    bench.run_for(1)
    bench.set_role(0, "2")
    bench.silent.clear()
    bench.run_for(10)
    assert None not in bench.causes()
    bench.tcp_failures.clear()
    bench.run_for(10)
    assert None in bench.causes()


@pytest.mark.parametrize("history", ["never reached", "restarted"])
def test_member_that_started_behind_a_firewall_is_not_suspected(history):
    bench = started("o Ho")
    bench.run_for(10)
    block_m2(bench)
    if history == "restarted":
        bench.put(2, "left")
        bench.run_for(90)
        bench.receive(alive(2, 2))
    else:
        bench.entry(2).tcp_reached = False
    bench.receive(alive(2, 3, tags=TAGS["d"]))
    lose_hub(bench)
    assert not may_suspect_after(bench, 20)


def test_changes_of_roles_during_an_outage_do_not_prolong_the_wait():
    bench = with_blocked_member()
    lose_hub(bench)
    for incarnation in range(1, 23):
        bench.receive(alive(3, incarnation, tags=TAGS["di"[incarnation % 2]]))
        bench.run_for(0.5)
    assert bench.topology.may_suspect("m2")


@pytest.mark.parametrize("hub_answers", [False, True])
def test_new_dependent_counts_from_the_hubs_silence_but_waits_for_their_failure(hub_answers):
    bench = started("o Ho")
    bench.run_for(10)
    block_m2(bench)
    bench.set_role(0, "2")
    bench.notice_roles()
    bench.run_for(2)
    assert bench.topology.has_hub
    assert not may_suspect_after(bench, 20)
    bench.receive(Ping(1, ME, address(2).packed, address(2).port, "m2"), address(2))
    if hub_answers:
        bench.receive(Ack(0), address(1))
    lose_hub(bench)
    assert may_suspect_after(bench, 1) is not hub_answers


def test_path_to_a_successor_beyond_the_limit_is_used_until_its_check_fails(monkeypatch):
    monkeypatch.setattr("gossip.swim.hubs.topology.DEPENDENTS_MAX", 0)
    bench = started("o Hd")
    assert may_suspect_after(bench, 2)
    block_m2(bench)
    assert not may_suspect_after(bench, 21)
    bench.receive(Ack(0), address(2))
    assert not may_suspect_after(bench, 0)


@pytest.mark.parametrize("follower", ["TCP ack", "suspicion"])
def test_udp_ack_does_not_expire_after_a_tcp_ack_or_during_a_suspicion(follower):
    bench = with_blocked_member(open_s=0)
    lose_hub(bench, "left")
    bench.receive(Ack(0), address(2))
    if follower == "TCP ack":
        bench.tcp_failures.clear()
    bench.run_for(19)
    block_m2(bench)
    if follower == "suspicion":
        bench.put(2, "suspect")
    assert may_suspect_after(bench, 3)
