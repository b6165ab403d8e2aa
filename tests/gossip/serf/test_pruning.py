"""Forced leaves and pruning take effect everywhere, and the member can return."""

import pytest

from gossip import GossipConfig, MemberStatus, lan, wan
from tests.support.sampling import sampled
from tests.svcmesh.simulate.pools import Pool, status_of


@pytest.mark.parametrize("profile", [lan, wan])
@pytest.mark.parametrize("size", [2, 5])
@pytest.mark.parametrize("how", ["new tags", "same tags", "empty data directory", "partition"])
def test_pruned_member_is_listed_again_when_it_returns(profile, size, how):
    pool = Pool(seed=1, config=GossipConfig(swim=profile()))
    pruned, *others = pool.add_joined(size)
    pruned.set_tags({"away": "30"})
    pool.run_for(10)
    if how == "partition":
        pool.network.partition([pruned.address], [one.address for one in others])
    else:
        pruned.crash()
    others[0].drive(lambda serf, now: serf.force_leave(pruned.name, prune=True, now=now))
    pool.run_for(10)
    assert {status_of(one, pruned) for one in others} == {None}
    if how == "partition":
        pool.network.heal()
    else:
        pruned.start() if how == "empty data directory" else pruned.restart()
        if how == "new tags":
            pruned.set_tags({})
        pruned.join(others[0])
    assert pool.run_until(pool.all_see_all_alive, limit_s=90 if how == "partition" else 10)


@pytest.mark.parametrize("pool_seed", sampled(range(4), quick=1))
def test_member_that_left_minutes_ago_is_pruned_on_all_members(pool_seed):
    pool = Pool(seed=pool_seed)
    left, *others = pool.add_joined(8)
    left.leave()
    pool.run_for(5)
    left.crash()
    pool.run_for(120)
    slowest = min(others, key=lambda one: one.machine.clocks.member)
    slowest.drive(lambda serf, now: serf.force_leave(left.name, prune=True, now=now))
    pool.run_for(5)
    assert {status_of(one, left) for one in others} == {None}


@pytest.mark.parametrize(
    ("status", "prune"),
    [(MemberStatus.ALIVE, False), (MemberStatus.FAILED, False), (MemberStatus.FAILED, True)],
)
def test_member_that_missed_its_forced_leave_is_alive_again_after_a_partition(status, prune):
    pool = Pool(seed=1)
    forced, *others = pool.add_joined(5)
    pool.run_for(5)
    pool.network.partition([forced.address], [one.address for one in others])
    if status is MemberStatus.FAILED:
        pool.run_for(60)
    assert pool.all_see(forced, status)
    others[0].drive(lambda serf, now: serf.force_leave(forced.name, prune=prune, now=now))
    pool.run_for(3)
    pool.network.heal()
    assert pool.run_until(pool.all_see_all_alive, limit_s=90)
