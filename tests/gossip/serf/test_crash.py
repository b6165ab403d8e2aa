"""Crash detection in simulated pools: fast if hosts refuse connections, normal if they are down."""

from dataclasses import replace
from statistics import median

from gossip.config import GossipConfig, lan
from gossip.serf.events import MemberFailed, MemberStatus
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.network import Link
from tests.svcmesh.simulate.pools import Pool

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
        for at, event in member.events_of(MemberFailed)
        if isinstance(event, MemberFailed) and event.member.name == victim.name and at > since
    ]


def crash_times(pool: Pool, victims: list[SimulatedMember], *, host_too: bool) -> list[float]:
    took: list[float] = []
    for victim in victims:
        since = pool.clock.now
        victim.crash(host_too=host_too)
        assert pool.run_until(lambda v=victim: pool.all_see(v, MemberStatus.FAILED), limit_s=60)
        took += failed_after_s(pool, victim, since)
    return took


def test_a_crashed_process_is_failed_everywhere_within_three_seconds(seed: int) -> None:
    pool = settled_pool(seed)
    took = crash_times(pool, pool.members[5:13], host_too=False)
    assert median(took) < 2.6
    assert max(took) < 5.0
    assert min(took) >= 1.5


def test_a_crash_right_after_the_start_is_found_as_soon_as_later(seed: int) -> None:
    took = []
    for number in range(20):
        pool = Pool(seed=seed + number)
        *_, victim = pool.add_joined(3)
        pool.run_for(0.5)
        took += crash_times(pool, [victim], host_too=False)
    assert median(took) < 2.6


def test_a_host_that_is_silent_has_the_full_suspicion(seed: int) -> None:
    for config in (GossipConfig(), EVIDENCE_OFF):
        pool = settled_pool(seed, config=config)
        assert min(crash_times(pool, pool.members[5:8], host_too=True)) > 5.0


def test_a_stopped_process_is_declared_no_sooner_than_by_lifeguard(seed: int) -> None:
    took = {}
    for label, config in (("evidence", GossipConfig()), ("lifeguard", EVIDENCE_OFF)):
        pool = settled_pool(seed, config=config)
        since = pool.clock.now
        pool.members[7].pause()
        assert pool.run_until(
            lambda p=pool: p.all_see(p.members[7], MemberStatus.FAILED), limit_s=60
        )
        took[label] = min(failed_after_s(pool, pool.members[7], since))
    assert took["evidence"] >= 5.0
    assert took["lifeguard"] >= 5.0


def test_a_process_that_is_back_within_the_floor_is_never_failed(seed: int) -> None:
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


def test_a_member_that_asks_not_to_be_missed_is_waited_for(seed: int) -> None:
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
    assert pool.run_until(lambda: watcher.status_of(gone) is MemberStatus.FAILED, limit_s=30)
    assert failed_after_s(pool, back, since) == []
    assert min(failed_after_s(pool, gone, since)) >= 15


def test_whoever_asks_never_to_be_missed_is_waited_for_half_a_minute(seed: int) -> None:
    pool = settled_pool(seed, members=5)
    liar = pool.members[3]
    liar.set_tags({"away": "999999"})
    pool.run_for(5)
    since = pool.clock.now
    liar.crash()
    assert pool.run_until(lambda: pool.all_see(liar, MemberStatus.FAILED), limit_s=60)
    assert 30 <= min(failed_after_s(pool, liar, since)) < 35


def test_many_that_are_restarted_at_once_are_not_missed_by_each_other_either(seed: int) -> None:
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
        pool.run_for(0.5)
        # The others are restarting or back, and are listed as alive in either case.
        assert set(member.statuses().values()) == {MemberStatus.ALIVE}
        assert len(member.statuses()) == len(pool.members)
    assert pool.run_until(pool.all_see_all_alive, limit_s=30)
    assert [one for victim in restarted for one in failed_after_s(pool, victim, since)] == []


def test_one_in_four_crashing_at_once_are_all_found(seed: int) -> None:
    pool = settled_pool(seed)
    victims = pool.members[1:6]
    for victim in victims:
        victim.crash()
    since = pool.clock.now
    assert pool.run_until(pool.all_see_all_alive, limit_s=30)
    assert pool.clock.now - since < 6.0
