"""The requests for lost broadcasts, without the anti-entropy that would also repair them."""

from collections import Counter

import pytest

from gossip.swim.hubs.topology import Role
from svcmesh.catalog.replica.changes import SendCatalog
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Delay, Pages, Relay, Wants
from svcmesh.catalog.replica.repair import gaps
from svcmesh.catalog.replica.sending.tree import BroadcastTree
from tests.svcmesh.catalog.replica.firewalled import FirewalledAgent
from tests.svcmesh.catalog.replica.repair.helpers import write
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import service
from tests.svcmesh.catalog.replica.scripted import SLOW, Agent, announcement, broadcast, page

AT_ONCE_S = 0.006
NOTHING = Pages((), is_answer=True)


def requests(agent, seconds=AT_ONCE_S):
    """Return the peer, and the start of each wanted range, for the requests in the next seconds."""
    agent.clear()
    agent.run(seconds)
    return [(to, *(want.after for want in one.wants)) for to, one in agent.messages(Wants)]


@pytest.fixture
def agent():
    agent = Agent("abc", **SLOW)
    agent.receive(broadcast(write(1), write(1, "b"), write(1, is_external=True)))
    return agent


@pytest.mark.parametrize("later", [write(3), page("a", 3), write(3, is_external=True)])
def test_sender_of_a_later_page_is_asked_once(agent, later):
    agent.receive(broadcast(later), peer="b")
    assert requests(agent) == [("b", 1)]
    agent.receive(NOTHING, peer="b")
    assert requests(agent, 5) == []


@pytest.mark.parametrize(("order", "expected"), [((3, 2), []), ((3, 5, 2), [("a", 3)])])
def test_reordered_page_is_not_requested_and_hides_no_loss(agent, order, expected):
    for seq in order:
        agent.receive(broadcast(write(seq)))
        agent.run(0.001)
    assert requests(agent, 0.003) == expected


def test_end_of_a_batch_is_requested_only_when_its_pages_stop_arriving(agent):
    for seq in 2, 3, 4:
        agent.receive(broadcast(write(seq, head=9)))
        assert requests(agent, 0.8 * gaps.NEXT_PAGE_S) == []
    assert requests(agent, gaps.NEXT_PAGE_S) == [("a", 4)]


@pytest.mark.parametrize(("is_slow", "count"), [(False, 1), (True, 0)])
def test_slow_agent_sends_no_second_request_for_a_later_announcement(agent, is_slow, count):
    if is_slow:
        agent.replica.limit_pages(4096)
    agent.receive(announcement("a", 2))
    agent.run(0.6)
    agent.clear()
    agent.receive(announcement("a", 3))
    assert len(agent.messages(Wants)) == count
    agent.clear()
    agent.receive(Pages((write(2),), is_answer=True))
    assert [one.wants[0].after for _, one in agent.messages(Wants)] == [2]


def test_gaps_share_a_request_and_wait_for_the_one_in_flight(agent):
    agent.receive(broadcast(write(3), write(3, "b")))
    assert requests(agent) == [("a", 1, 1)]
    agent.run(0.6)  # The request is repeated by TCP.
    agent.receive(broadcast(write(3, is_external=True)))
    assert requests(agent, 0.1) == []
    agent.receive(NOTHING)
    assert requests(agent, 0.1) == [("a", 1)]


@pytest.mark.parametrize(("reply", "expected"), [((write(2),), []), ((), [("a", 1)])])
def test_gap_waits_for_another_peer_that_is_sending_the_log(agent, reply, expected):
    agent.receive(announcement("a", 2), peer="b")
    agent.receive(broadcast(write(3)))
    assert requests(agent) == []
    agent.receive(Pages(reply, is_answer=True), peer="b")
    assert requests(agent, 0.1) == expected


def test_delay_that_has_just_ended_explains_no_gap(agent):
    agent.receive(broadcast(write(2, delay=Delay(0, 2)), write(4)))
    assert requests(agent) == [("a", 2)]


@pytest.mark.parametrize(
    "hidden", [write(3, "c", base=2), page("a", 3, epoch=2), write(3, "c", is_full=True)]
)
def test_records_of_a_starting_host_are_left_to_anti_entropy(agent, hidden):
    agent.receive(broadcast(hidden))
    assert requests(agent) == []


@pytest.mark.parametrize(("busy_s", "expected"), [(0.1, [("a", 1)]), (2, [])])
def test_busy_agent_asks_later_and_a_lagging_one_relies_on_anti_entropy(agent, busy_s, expected):
    idle_at = agent.now + busy_s
    agent.replica.wait_for_inbox(lambda: agent.now < idle_at)
    agent.receive(broadcast(write(3)))
    assert requests(agent, busy_s) == []
    assert requests(agent, busy_s) == expected


def test_syncing_agent_does_not_ask():
    agent = Agent(is_synced=False)
    agent.receive(broadcast(write(1), write(3)))
    assert requests(agent) == []


def test_failed_sender_is_not_asked(agent):
    agent.receive(broadcast(write(3)))
    agent.call("member_failed", "a")
    assert requests(agent) == []


def test_parent_in_the_tree_that_has_the_same_gap_is_asked_a_few_times(agent):
    agent.receive(Relay(1, 0, 9, (write(3),)), peer="b")
    asked = []
    for _ in range(200):
        asked += requests(agent)
        agent.receive(NOTHING, peer="b")
    assert asked == [("b", 1)] * gaps.TREE_REQUESTS


@pytest.mark.parametrize(("writer", "source"), [("a", "a"), ("dmz", "server")])
def test_root_of_the_tree_asks_the_writer_or_past_a_firewall_a_server(monkeypatch, writer, source):
    monkeypatch.setattr(BroadcastTree, "parent", lambda *_: None)
    agent = FirewalledAgent(Role.ORDINARY, is_large=True)
    agent.receive(Relay(1, 0, None, (write(1, writer), write(3, writer))), peer="b")
    assert requests(agent) == [(source, 1)]


@pytest.mark.slow
def test_datagram_that_a_whole_tree_misses_is_fetched_along_the_tree():
    cluster = Cluster(1, config=ReplicaConfig(broadcast_peers_max=1, ack_timeout_s=0.5))
    *readers, writer = cluster.start_many(30)
    cluster.run(10)
    asked = Counter()

    def count_request(_, effect):
        if isinstance(effect, SendCatalog) and isinstance(effect.envelope.message, Wants):
            asked[effect.to] += 1

    cluster.watchers.append(count_request)
    for name, mtu_bytes in ("lost", 0), ("later", 1500):
        cluster.mtu_bytes = mtu_bytes
        cluster.put(writer, service(name))
        cluster.run(0.004)
    cluster.run(0.1)
    assert {one.replica.fingerprint for one in readers} == {writer.replica.fingerprint}
    assert asked[writer.name] == 1
    assert asked.total() <= gaps.TREE_REQUESTS * len(readers)
