"""The recipients of a broadcast that does not use the tree."""

from random import Random

import pytest

from svcmesh.catalog.replica.broadcast import rumor_targets
from svcmesh.catalog.replica.config import ReplicaConfig


@pytest.mark.parametrize(("peer_count", "target_count"), [(2, 2), (10, 10), (11, 3)])
def test_broadcast_goes_to_all_peers_of_a_small_pool_and_to_a_sample_of_a_large_one(
    peer_count: int, target_count: int
) -> None:
    peers = [f"n{number}" for number in range(peer_count)]
    targets = rumor_targets(peers, ReplicaConfig(broadcast_peers_max=10, fanout=3), rng=Random(1))
    assert len(set(targets) & set(peers)) == len(targets) == target_count
