"""Summary replication in virtual time, under packet loss, crashes and partitions."""

import pytest

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.changes import RecordChanged
from svcmesh.simulate.network import Link
from tests.support.sampling import sampled
from tests.svcmesh.cluster.wan.summaries.federation import LAN_S, SimulatedFederation


def federation(*, seed: int, loss: float = 0.0, **size: int) -> SimulatedFederation:
    link = Link(latency_s_min=0.02, latency_s_max=0.06, loss=loss)
    sizes = {"datacenters": 4, "servers": 3, "nodes": 5, "services": 40, **size}
    found = SimulatedFederation(seed=seed, link=link, **sizes)
    found.join()
    return found


def agree_within(found: SimulatedFederation, limit_s: float) -> None:
    found.pool.run_for(LAN_S[1])
    took = found.run_until(found.agrees, limit_s=limit_s)
    assert took is not None, f"no agreement within {limit_s} s, seed {found.pool.seed}"


@pytest.mark.parametrize("seed", sampled(range(3), quick=1))
def test_summaries_converge_after_datacenters_join(seed: int) -> None:
    found = federation(seed=seed, loss=0.05)
    agree_within(found, 5)
    summary = found.servers()[0].summary_of("dc4")
    assert summary == found.datacenters["dc4"][0].counted()
    assert len(summary) == 40


@pytest.mark.parametrize("seed", sampled(range(3), quick=1))
def test_change_propagates_within_seconds_despite_packet_loss(seed: int) -> None:
    found = federation(seed=seed, loss=0.2)
    agree_within(found, 15)
    found.fail_node("dc1", 3)
    agree_within(found, 10)
    (healthy,) = {s.summary_of("dc1")["service-0003"].healthy for s in found.servers()}
    assert healthy == 0


@pytest.mark.parametrize("seed", sampled(range(3), quick=1))
def test_another_server_publishes_when_the_publisher_has_crashed(seed: int) -> None:
    found = federation(seed=seed)
    agree_within(found, 10)
    first = found.publisher("dc1")
    first.crash()
    owner = found.node(7 % 5)
    found.change("dc1", RecordChanged(owner, Kind.SERVICE, "service-0002", None, None))
    found.fail_node("dc1", 1)
    agree_within(found, 60)
    first.restart()
    agree_within(found, 10)
    found.fail_node("dc1", 1, is_alive=True)
    agree_within(found, 10)


@pytest.mark.parametrize("seed", sampled(range(3), quick=1))
def test_changes_during_a_partition_propagate_after_it_heals(seed: int) -> None:
    found = federation(seed=seed)
    agree_within(found, 10)
    apart = {server.name for server in found.datacenters["dc1"]}
    addresses = {server.member.address for server in found.datacenters["dc1"]}
    rest = {server.name for server in found.servers()} - apart
    rest_addresses = {server.member.address for server in found.servers()} - addresses
    found.pool.network.partition(
        {("summaries", name) for name in apart} | addresses,
        {("summaries", name) for name in rest} | rest_addresses,
    )
    found.pool.run_for(5)
    found.fail_node("dc1", 0)
    found.fail_node("dc2", 1)
    found.pool.run_for(120)
    # The summary of an unreachable datacenter is retained.
    assert len(found.datacenters["dc2"][0].summary_of("dc1")) == 40
    found.pool.network.heal()
    agree_within(found, 60)


def test_idle_server_sends_less_than_100_bytes_per_second() -> None:
    found = federation(seed=1)
    agree_within(found, 10)
    found.pool.run_for(30)
    for server in found.servers():
        server.traffic.bytes = 0
    found.pool.run_for(60)
    assert 0 < max(server.traffic.bytes for server in found.servers()) < 100 * 60


@pytest.mark.slow
def test_ten_datacenters_with_1000_services_converge_within_five_seconds() -> None:
    found = federation(seed=1, loss=0.01, datacenters=10, nodes=10, services=1000)
    agree_within(found, 5)
    found.pool.run_for(30)
    for datacenter in found.datacenters:
        found.fail_node(datacenter, 5)
    agree_within(found, 5)
