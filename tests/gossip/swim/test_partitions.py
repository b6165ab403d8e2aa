"""Gradual partitions and failed links, in a simulated pool that also replicates the catalog."""

import pytest

from svcmesh.simulate.network import Link
from tests.faults.firewalls import FirewalledPool


def settled(*, servers=1, clients=6):
    pool = FirewalledPool(servers=servers, clients=clients)
    pool.run_for(10)
    return pool


def separate(pool, near, far):
    for host in near:
        pool.cut(host, far)


def names(members):
    return {member.name for member in members}


@pytest.mark.parametrize(
    ("servers", "clients", "gap_s"),
    [(1, 9, 3), pytest.param(3, 27, 60, marks=pytest.mark.slow)],
)
def test_rack_that_is_cut_off_in_two_steps_omits_exactly_the_far_hosts(servers, clients, gap_s):
    pool = settled(servers=servers, clients=clients)
    rack, far = pool.clients[: clients // 3], pool.clients[clients // 3 :]
    separate(pool, rack, far)
    pool.run_for(gap_s)
    separate(pool, rack, pool.servers)
    pool.run_for(20)
    assert all(pool.omitted[host] == names(far + pool.servers) for host in rack)
    assert not [pair for pair in pool.wrongly_omitted if set(pair) <= names(rack)]


@pytest.mark.parametrize("seed", range(1, 5))
def test_rack_that_returns_with_a_push_pull_fails_no_host_that_stayed_connected(seed):
    pool = FirewalledPool(servers=1, clients=6, seed=seed)
    pool.network.link = Link(latency_tail_s=0.03)
    rack, connected = pool.clients[3:], pool.servers + pool.clients[:3]
    separate(pool, rack, connected)
    assert pool.run_until(
        lambda: any(name in names(connected) for _, name in pool.wrongly_failed),
        limit_s=30,
        step_s=0.02,
    )
    pool.network.heal()
    for host, peer in zip(rack, connected, strict=False):
        host.join(peer)
    pool.run_for(5)
    assert not [pair for pair in pool.wrongly_failed if set(pair) <= names(connected)]


@pytest.mark.parametrize(("gap_s", "within_s"), [(0, 17), (15, 2)])
def test_zone_behind_an_established_firewall_omits_only_its_dead_host(gap_s, within_s):
    pool = settled()
    [hub], [dead, *neighbors] = pool.servers, pool.clients[::2]
    pool.add_firewall("zones")
    pool.run_for(90)
    hub.crash(host_too=True)
    pool.run_for(gap_s)
    dead.crash(host_too=True)
    pool.run_for(within_s)
    assert all(dead.name in pool.omitted[host] for host in neighbors)
    assert not pool.wrongly_omitted


def test_hub_that_returns_within_ten_seconds_fails_no_host_behind_a_new_firewall():
    pool = settled()
    pool.add_firewall("zones", rejects=True)
    pool.run_for(3)
    pool.servers[0].crash()
    pool.run_for(9)
    pool.servers[0].restart()
    pool.run_for(10)
    assert not {name for _, name in pool.wrongly_omitted} & names(pool.clients)


def with_failed_link(clients):
    """Return a pool of three zones. The first has two hubs, and does not reach the second."""
    pool = FirewalledPool(servers=3, clients=clients)
    separate(pool, pool.servers[:2] + pool.clients[::3], pool.clients[1::3])
    pool.run_for(15)
    return pool


@pytest.mark.parametrize(
    ("clients", "limit"), [(9, 500), (9, 2), pytest.param(66, 20, marks=pytest.mark.slow)]
)
def test_failed_link_between_zones_delays_no_change_and_no_failure(monkeypatch, clients, limit):
    monkeypatch.setattr("gossip.swim.hubs.topology.DEPENDENTS_MAX", limit)
    pool = with_failed_link(clients)
    for host in pool.clients[6:9]:
        assert pool.registration_s(host) < 0.5
    assert pool.detection_s(pool.clients[7]) < 2
    assert not pool.wrongly_failed


def test_zone_that_loses_its_only_reachable_hub_uses_direct_paths_until_the_hub_returns():
    pool = with_failed_link(9)
    topology = pool.servers[0].machine.topology
    pool.servers[2].crash(host_too=True)
    pool.run_for(15)
    assert topology.unserved == names(pool.clients[1::3])
    assert pool.registration_s(pool.clients[2]) < 0.2
    assert pool.registration_s(pool.clients[1]) < 5
    assert not pool.wrongly_failed
    pool.servers[2].restart()
    assert pool.run_until(lambda: not topology.unserved, limit_s=20)
