"""The events that report a confirmed suspicion and its end."""

from dataclasses import replace

import pytest

from gossip import GossipConfig, MemberFailed, SuspicionConfirmed, SuspicionEnded, lan
from gossip.wire.messages import PacketMessage
from svcmesh.simulate.pool import SimulatedPool
from tests.gossip.machines import Bench, alive, dead, name, of_type, suspect
from tests.svcmesh.simulate.pools import events_of

CONFIRMED, ENDED = SuspicionConfirmed(name(1)), SuspicionEnded(name(1))


def reported(bench: Bench) -> list[object]:
    return [one for one in bench.effects if isinstance(one, SuspicionConfirmed | SuspicionEnded)]


def accuse(bench: Bench, *accusers: str, incarnation: int = 1) -> None:
    for accuser in accusers:
        bench.receive(suspect(name(1), incarnation, accuser))


def test_suspicion_is_reported_once_when_a_second_member_confirms_it() -> None:
    bench = Bench(members=9)
    accuse(bench, "m2", "m2")
    assert reported(bench) == []
    accuse(bench, "m3")
    assert reported(bench) == [CONFIRMED]
    accuse(bench, "m4", "m5")
    assert reported(bench) == [CONFIRMED]


@pytest.mark.parametrize("ending", [alive(1, 2), dead(name(1), 1, "m2"), dead(name(1), 1, "m1")])
@pytest.mark.parametrize(("accusers", "events"), [(["m2"], []), (["m2", "m3"], [CONFIRMED, ENDED])])
def test_end_is_reported_only_for_a_confirmed_suspicion(
    ending: PacketMessage, accusers: list[str], events: list[object]
) -> None:
    bench = Bench(members=9)
    accuse(bench, *accusers)
    bench.receive(ending)
    assert reported(bench) == events


def test_timeout_reports_the_end_and_the_failure_in_one_batch_of_effects() -> None:
    bench = Bench(members=9)
    accuse(bench, "m2", "m3", "m4")
    while ENDED not in (effects := bench.step()):
        assert bench.now < 3600
    assert [one.member.name for one in of_type(MemberFailed, effects)] == ["m1"]


@pytest.mark.parametrize("mult", [3, 4])
@pytest.mark.parametrize(("others", "events"), [(2, []), (3, [CONFIRMED])])
def test_pools_of_fewer_than_four_members_report_nothing(
    mult: int, others: int, events: list[object]
) -> None:
    bench = Bench(members=others, swim=replace(lan(), suspicion_mult=mult))
    accuse(bench, "m2", "me")
    assert reported(bench) == events


def test_member_that_announced_a_restart_is_not_reported() -> None:
    bench = Bench(members=9)
    bench.receive(alive(1, 2, tags={"away": "10"}))
    accuse(bench, "m2", "m3", "m4", incarnation=2)
    assert reported(bench) == []


def test_all_members_confirm_a_silent_host_before_any_declares_it_failed() -> None:
    pool = SimulatedPool(seed=1)
    silent, *others = members = pool.add_stopped(12)
    pool.start_known(members)
    silent.crash(host_too=True)
    assert pool.run_until(
        lambda: all(events_of(one, SuspicionConfirmed) for one in others), limit_s=30
    )
    assert not any(events_of(one, MemberFailed) for one in others)


@pytest.mark.parametrize("reporter", ["m2", "m3"], ids=["failed", "left"])
def test_members_that_are_gone_do_not_count_toward_the_four(reporter: str) -> None:
    bench = Bench(members=3)
    bench.receive(dead(name(3), 1, reporter))
    accuse(bench, "m2", "me")
    assert reported(bench) == []


def test_member_whose_suspicion_was_never_heard_does_not_declare_a_healthy_member_dead() -> None:
    config = GossipConfig(swim=replace(lan(), push_pull_interval_s=0))
    pool = SimulatedPool(seed=1, config=config)
    lossy, *_ = members = pool.add_stopped(60)
    pool.start_known(members)
    pool.run_for(3)
    pool.network.set_mute(lossy.address, True)
    pool.run_for(3.5)
    pool.network.heal()
    assert any(lossy.machine.is_suspect(one.name) for one in members)
    pool.run_for(8)
    assert not any(lossy.machine.is_suspect(one.name) for one in members)
    assert not events_of(lossy, MemberFailed)
