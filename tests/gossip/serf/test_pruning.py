"""A member that is pruned before it has been declared dead can return."""

import pytest

from gossip import GossipConfig, lan, wan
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
