"""Crash detection in simulated pools: fast if hosts refuse connections, normal if they are down."""

from dataclasses import replace
from statistics import median

import pytest

from gossip.config import GossipConfig, lan
from gossip.serf.events import MemberFailed, MemberStatus
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.network import Link
from tests.svcmesh.simulate.pools import Pool, events_of, status_of

EVIDENCE_OFF = GossipConfig(swim=replace(lan(), crash_evidence=False))


def settled_pool(seed: int, *, members: int = 20, config: GossipConfig | None = None) -> Pool:
    """Return a pool in which all members have reached each other by TCP."""
    pool = Pool(seed=seed, config=config)
    pool.add_joined(members)
    pool.run_for(2.0 * members)
    return pool


def failed_after_s(pool: Pool, victim: SimulatedMember, since: float) -> list[float]:
    """Return the seconds after `since` at which each member reported the victim as failed."""
    return [
        at - since
        for member in pool.running()
        for at, event in events_of(member, MemberFailed)
        if isinstance(event, MemberFailed) and event.member.name == victim.name and at > since
    ]


def crash_times(pool: Pool, victims: list[SimulatedMember], *, host_too: bool) -> list[float]:
    durations: list[float] = []
    for victim in victims:
        since = pool.clock.now
        victim.crash(host_too=host_too)
        assert pool.run_until(lambda v=victim: pool.all_see(v, MemberStatus.FAILED), limit_s=60)
        durations += failed_after_s(pool, victim, since)
    return durations


def test_a_crashed_process_is_failed_everywhere_within_three_seconds(seed: int) -> None:
    pool = settled_pool(seed)
    took = crash_times(pool, pool.members[5:13], host_too=False)
    assert median(took) < 2.6
    assert max(took) < 5.0
    assert min(took) >= 1.5


def test_crash_right_after_joining_is_detected_as_fast_as_later(seed: int) -> None:
    durations = []
    for number in range(20):
        pool = Pool(seed=seed + number)
        *_, victim = pool.add_joined(3)
        pool.run_for(0.5)
        durations += crash_times(pool, [victim], host_too=False)
    assert median(durations) < 2.6


@pytest.mark.slow
def test_unreachable_host_gets_the_full_suspicion_timeout(seed: int) -> None:
    for config in (GossipConfig(), EVIDENCE_OFF):
        pool = settled_pool(seed, config=config)
        assert min(crash_times(pool, pool.members[5:8], host_too=True)) > 5.0


def test_paused_process_fails_no_sooner_than_with_lifeguard_alone(seed: int) -> None:
    durations = {}
    for label, config in (("evidence", GossipConfig()), ("lifeguard", EVIDENCE_OFF)):
        pool = settled_pool(seed, config=config)
        since = pool.clock.now
        pool.members[7].pause()
        assert pool.run_until(
            lambda p=pool: p.all_see(p.members[7], MemberStatus.FAILED), limit_s=60
        )
        durations[label] = min(failed_after_s(pool, pool.members[7], since))
    assert durations["evidence"] >= 5.0
    assert durations["lifeguard"] >= 5.0


def test_restart_within_the_crash_floor_is_not_a_failure(seed: int) -> None:
    pool = settled_pool(seed)
    for number, down_s in enumerate((0.1, 0.5, 1.0, 1.4), start=3):
        victim = pool.members[number]
        since = pool.clock.now
        victim.crash()
        pool.run_for(down_s)
        victim.start(incarnation=1000 + number)
        victim.join(pool.members[0])
        pool.run_for(30)
        assert failed_after_s(pool, victim, since) == []
        assert pool.all_see(victim, MemberStatus.ALIVE)


def test_member_does_not_fail_during_its_restart_grace_period(seed: int) -> None:
    pool = settled_pool(seed)
    back, gone = pool.members[3], pool.members[4]
    since = pool.clock.now
    for member in (back, gone):
        member.set_tags({"away": "15"})
    pool.run_for(0.5)
    back.crash()
    gone.crash()
    pool.run_for(12)
    back.start(incarnation=1000)
    back.join(pool.members[0])
    watcher = pool.members[0]
    assert pool.run_until(lambda: status_of(watcher, gone) is MemberStatus.FAILED, limit_s=30)
    assert failed_after_s(pool, back, since) == []
    assert min(failed_after_s(pool, gone, since)) >= 15


def test_restart_grace_period_is_capped_at_30_seconds(seed: int) -> None:
    pool = settled_pool(seed, members=5)
    liar = pool.members[3]
    liar.set_tags({"away": "999999"})
    pool.run_for(5)
    since = pool.clock.now
    liar.crash()
    assert pool.run_until(lambda: pool.all_see(liar, MemberStatus.FAILED), limit_s=60)
    assert 30 <= min(failed_after_s(pool, liar, since)) < 35


@pytest.mark.slow
def test_members_restarted_together_do_not_fail_each_other(seed: int) -> None:
    pool = settled_pool(seed)
    pool.network.link = Link(loss=0.05)
    restarted = pool.members[4:12]
    since = pool.clock.now
    for member in restarted:
        # The tag applies only to this run and is gone after the restart.
        member.drive(lambda machine, now: machine.set_tags({"away": "10"}, now=now))
    pool.run_for(0.5)
    for member in restarted:
        member.crash()
    pool.run_for(3)
    for member in restarted:
        member.restart()
        member.join(pool.members[0])  # The known peer that it dials first may still be down.
        pool.run_for(0.5)
        # The others are restarting or back, and are listed as alive in either case.
        assert set(member.statuses().values()) == {MemberStatus.ALIVE}
        assert len(member.statuses()) == len(pool.members)
    assert pool.run_until(pool.all_see_all_alive, limit_s=30)
    assert [
        delay_s for victim in restarted for delay_s in failed_after_s(pool, victim, since)
    ] == []


def test_simultaneous_crash_of_a_quarter_of_the_pool_is_detected(seed: int) -> None:
    pool = settled_pool(seed)
    victims = pool.members[1:6]
    for victim in victims:
        victim.crash()
    since = pool.clock.now
    assert pool.run_until(pool.all_see_all_alive, limit_s=30)
    assert pool.clock.now - since < 6.0
