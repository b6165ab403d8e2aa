"""How a restarted agent finds a former peer that is in reach."""

import asyncio
from random import Random

import pytest

from gossip.types import Address, Peer
from svcmesh.catalog.replica.messages import SyncPhase
from svcmesh.cluster.common.peers import LAN_FILES
from svcmesh.cluster.lan.former_peers import RANDOM_PEER_S
from svcmesh.cluster.lan.peer_search import search_order
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.scripted_gossip import LanAgent, client, peers_file

MANY = [f"c{number}" for number in range(300)]


def ordered(hosts, seed=1):
    peers = [Peer(name, Address(host, 8301)) for name, host in hosts.items()]
    own = Address("10.0.4.1", 8301)
    order = search_order(peers, own=own, servers={"server"}, failed={"failed"}, rng=Random(seed))
    return [peer.name for peer in order]


def test_servers_come_first_then_the_nearest_subnets_and_then_failed_clients():
    hosts = {
        "failed": "10.0.4.2",
        "ipv6": "fd00::1",
        "far": "10.1.4.1",
        "near": "10.0.5.1",
        "neighbor": "10.0.4.200",
        "server": "10.9.0.1",
    }
    assert ordered(hosts) == ["server", "neighbor", "near", "far", "ipv6", "failed"]


def test_order_within_a_subnet_is_random():
    hosts = {"a": "10.0.4.2", "b": "10.0.4.200"}
    assert {ordered(hosts, seed)[0] for seed in range(10)} == {"a", "b"}


async def searching(names, *, responding=(), has_left=False):
    """Return a restarted client just before its search. The first of `names` is a server."""
    saved = peers_file(*names, servers=names[:1], has_left=has_left)
    agent = await LanAgent({LAN_FILES.peers: saved}, server=False).start()
    agent.gossip.responding.update(responding)
    await asyncio.sleep(RANDOM_PEER_S - 0.01)
    return agent


def dialed(agent):
    return [name for call in agent.gossip.reconnect.mock_calls for name in call.args[0]]


@in_virtual_time
async def test_search_pings_forty_peers_a_second_and_two_hundred_in_all():
    agent = await searching(MANY)
    await asyncio.sleep(1)
    assert len(agent.gossip.pinged) == 40
    await asyncio.sleep(60)
    assert len(agent.gossip.pinged) == len(set(agent.gossip.pinged)) == 200


@in_virtual_time
@pytest.mark.parametrize(("reached", "expected"), [("", "s"), ("c", "")])
async def test_only_servers_are_dialed_without_a_response_and_only_while_alone(reached, expected):
    agent = await searching("sc")
    agent.gossip.see(*map(client, reached))
    await asyncio.sleep(60)
    assert dialed(agent) == list(expected)


@in_virtual_time
async def test_responding_peers_are_pinged_and_dialed_at_about_one_per_second():
    agent = await searching(MANY, responding=MANY)
    await asyncio.sleep(5)
    assert len(set(dialed(agent))) == len(agent.gossip.pinged) == 6


@in_virtual_time
@pytest.mark.parametrize(
    ("phase", "expected"), [(SyncPhase.READY, "s"), (SyncPhase.STARTING, "sc")]
)
async def test_search_continues_until_the_catalog_is_complete(phase, expected):
    agent = await searching("sc", responding="sc")
    await asyncio.sleep(0.1)
    agent.catalog.peer_phase = phase
    agent.gossip.see(client("new"))
    await asyncio.sleep(5)
    assert dialed(agent) == list(expected)


@in_virtual_time
async def test_peer_that_gossip_has_found_is_not_pinged():
    agent = await searching("sc")
    agent.catalog.peer_phase = None
    agent.gossip.see(client("c"))
    await asyncio.sleep(5)
    assert agent.gossip.pinged == ["s"]


@in_virtual_time
async def test_agent_that_had_left_pings_no_former_peer():
    agent = await searching("sc", has_left=True)
    await asyncio.sleep(60)
    assert agent.gossip.pinged == []


@in_virtual_time
async def test_response_that_arrives_after_a_leave_is_ignored(caplog):
    agent = await searching(MANY)
    agent.gossip.ping = lambda *_: asyncio.sleep(1, result=True)
    await asyncio.sleep(0.1)
    await agent.pool.leave()
    await asyncio.sleep(10)
    assert dialed(agent) == []
    assert "ERROR" not in caplog.text


@in_virtual_time
async def test_closing_the_pool_cancels_the_pings_in_flight():
    agent = await searching("s")
    response = asyncio.get_running_loop().create_future()
    agent.gossip.ping = lambda *_: response
    await asyncio.sleep(0.1)
    await agent.lan.close()
    assert response.cancelled()
