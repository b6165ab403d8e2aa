"""How long a sync waits for nodes that its partner has, but gossip has not reported."""

import pytest
from msgspec.structs import replace

from tests.svcmesh.catalog.replica.local_states import summary
from tests.svcmesh.catalog.replica.repair.agents import Agent


def starting_agent(*, has_list):
    """Return an agent with six peers."""
    agent = Agent(is_syncing=True, peers="abcdef")
    agent.sync.has_member_list = lambda: has_list
    return agent


def compare(agent, partner_peer_count, *, at, unknown="x"):
    agent.now = at
    agent.start_round()
    agent.receive(replace(agent.buckets(), peer_count=partner_peer_count))
    agent.receive_summaries(*map(summary, unknown))


@pytest.mark.parametrize(
    ("has_list", "partner_peer_count", "wait_s"),
    [
        pytest.param(True, 6, 0.2, id="the node failed before this agent joined"),
        pytest.param(False, 6, 0.2, id="rumors have reported all peers"),
        pytest.param(False, 0, 0.2, id="an older partner sends no count"),
        pytest.param(True, 7, 1, id="a rumor was missed"),
        pytest.param(True, 8, 1, id="a quarter of the peers is never admitted"),
        pytest.param(True, 9, 30, id="the list came from another restarted agent"),
        pytest.param(False, 7, 30, id="rumors have reported most peers"),
    ],
)
def test_first_sync_waits_a_limited_time_for_an_unknown_node(has_list, partner_peer_count, wait_s):
    agent = starting_agent(has_list=has_list)
    for at in 0, wait_s - 0.01:
        compare(agent, partner_peer_count, at=at)
    assert not agent.sync.is_ready
    compare(agent, partner_peer_count, at=wait_s)
    assert agent.sync.stage.has_synced


def test_partner_with_more_peers_but_no_unknown_node_causes_no_wait():
    agent = starting_agent(has_list=False)
    compare(agent, 100, at=0, unknown="")
    assert agent.sync.is_ready


def test_later_sync_does_not_wait_for_a_member_list():
    agent = starting_agent(has_list=True)
    agent.sync.adopt()
    agent.sync.handle_timer(now=60)
    agent.sync.note_contact(now=60)
    compare(agent, 100, at=60)
    assert not agent.sync.is_ready
    compare(agent, 100, at=60.25)
    assert agent.sync.is_ready


@pytest.mark.parametrize(("partner_peer_count", "next_partner"), [(7, "a"), (16, None)])
def test_agent_does_not_stay_with_a_partner_that_may_list_many_dead_hosts_as_alive(
    partner_peer_count, next_partner
):
    agent = starting_agent(has_list=True)
    for at in 0, 0.1:
        compare(agent, partner_peer_count, at=at)
    assert agent.protocol.to_confirm == next_partner
    compare(agent, 6, at=0.2)
    assert agent.sync.is_ready
