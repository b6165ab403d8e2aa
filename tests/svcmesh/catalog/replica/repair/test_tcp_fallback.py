"""Anti-entropy converges over TCP where datagrams are lost although members stay alive."""

from collections.abc import Iterable
from itertools import permutations

import pytest

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.repair.requests import STREAMS_S
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster
from tests.svcmesh.catalog.replica.rows import service

TREE = ReplicaConfig(broadcast_peers_max=2)


def settled(count: int, config: ReplicaConfig | None = None) -> tuple[Cluster, list[Agent]]:
    cluster = Cluster(1, config=config)
    agents = cluster.start_many(count, service("old"))
    cluster.run(10.0)
    return cluster, agents


def block_datagrams(cluster: Cluster, pairs: Iterable[tuple[Agent, ...]]) -> None:
    for source, target in pairs:
        cluster.network.block(source.address, target.address, streams_too=False)


def replace_services(cluster: Cluster, *, padding_bytes: int = 0, limit_s: float = 10.0) -> None:
    """Replace the service of every agent, and run until all agents have all changes."""
    agents = cluster.running
    for agent in agents:
        cluster.delete(agent, Kind.SERVICE, "old")
        cluster.put(agent, service("new", padding_bytes=padding_bytes))
    cluster.run_until(
        lambda: all(set(a.shown.services(b.name)) == {"new"} for a in agents for b in agents),
        limit_s=limit_s,
    )


@pytest.mark.parametrize(("count", "config"), [(2, None), (5, None), (12, TREE)])
def test_catalog_converges_without_any_datagrams(count: int, config: ReplicaConfig | None) -> None:
    cluster, agents = settled(count, config)
    block_datagrams(cluster, permutations(agents, 2))
    replace_services(cluster)
    cluster.run(30.0)
    assert not any(agent.is_isolated for agent in agents)


@pytest.mark.parametrize("is_incoming", [False, True])
@pytest.mark.parametrize(("count", "config"), [(2, None), (12, TREE)])
def test_catalog_converges_if_one_agent_loses_datagrams_in_one_direction(
    count: int, config: ReplicaConfig | None, is_incoming: bool
) -> None:
    cluster, (first, *others) = settled(count, config)
    block_datagrams(cluster, [(one, first) if is_incoming else (first, one) for one in others])
    replace_services(cluster)


@pytest.mark.parametrize("mtu_bytes", [200, 500, 1100])
@pytest.mark.parametrize("padding_bytes", [400, 1000])
def test_catalog_converges_if_large_datagrams_are_lost(mtu_bytes: int, padding_bytes: int) -> None:
    cluster, _ = settled(2)
    cluster.mtu_bytes = mtu_bytes
    replace_services(cluster, padding_bytes=padding_bytes)


def test_catalog_converges_if_only_one_agent_accepts_connections() -> None:
    cluster, agents = settled(2)
    block_datagrams(cluster, permutations(agents))
    agents[0].accepts_streams = False
    replace_services(cluster, padding_bytes=5000)


def test_healthy_network_uses_no_connections_when_idle() -> None:
    cluster, agents = settled(5)
    cluster.run(STREAMS_S)
    before = [agent.streams_sent for agent in agents]
    cluster.run(120.0)
    assert [agent.streams_sent for agent in agents] == before


def test_datagrams_are_used_again_after_the_network_heals() -> None:
    cluster, agents = settled(2)
    block_datagrams(cluster, permutations(agents))
    replace_services(cluster)
    cluster.heal()
    cluster.run(STREAMS_S + 1.0)
    before = [agent.streams_sent for agent in agents]
    cluster.run(60.0)
    assert [agent.streams_sent for agent in agents] == before


def test_lost_datagram_does_not_stop_anti_entropy_where_tcp_is_blocked() -> None:
    cluster, agents = settled(2)
    for agent in agents:
        agent.accepts_streams = False
    block_datagrams(cluster, permutations(agents))
    cluster.put(agents[0], service("new"))
    cluster.run(4.0)
    cluster.heal()
    cluster.run_until(lambda: "new" in agents[1].shown.services("n0"), limit_s=8.0)
