"""What a `Delay` changes on the agents that receive it."""

import pytest

from gossip.swim.hubs.topology import Role
from svcmesh.catalog.replica.budget.delayed_logs import DELAY_VALID_S
from svcmesh.catalog.replica.messages import Delay, Pages, Want, Wants
from tests.svcmesh.catalog.replica.firewalled import FirewalledAgent
from tests.svcmesh.catalog.replica.repair.helpers import write
from tests.svcmesh.catalog.replica.rows import service
from tests.svcmesh.catalog.replica.scripted import OWN, SLOW, Agent, announcement, broadcast


@pytest.mark.parametrize(
    ("settings", "sent_through", "silent_s", "epoch", "fetches"),
    [
        pytest.param({}, 1, DELAY_VALID_S - 0.1, 1, False, id="client"),
        pytest.param({}, 1, DELAY_VALID_S + 0.1, 1, True, id="silent writer"),
        pytest.param({}, 2, 0, 1, True, id="behind the broadcast"),
        pytest.param({}, 1, 0, 2, True, id="restarted writer"),
        pytest.param({"is_server": True}, 1, 0, 1, True, id="server"),
        pytest.param({"is_synced": False}, 1, 0, 1, True, id="syncing"),
    ],
)
def test_only_a_current_client_leaves_delayed_writes_to_the_broadcast(
    settings, sent_through, silent_s, epoch, fetches
):
    agent = Agent(**SLOW, **settings)
    agent.receive(broadcast(write(1, delay=Delay(0, sent_through))))
    agent.run(silent_s)
    agent.receive(announcement("a", 5, epoch=epoch), peer="b")
    assert agent.recipients(Wants) == ["b"] * fetches


def test_page_that_is_ahead_of_its_delay_does_not_start_a_fetch():
    agent = Agent(**SLOW)
    agent.receive(broadcast(write(1, delay=Delay(0, 1)), write(4, delay=Delay(1, 1))))
    agent.receive(announcement("a", 5), peer="b")
    assert agent.recipients(Wants) == []


def test_large_record_that_a_delayed_writer_announces_is_fetched():
    agent = Agent(**SLOW)
    agent.receive(broadcast(write(1, delay=Delay(0, 1))))
    agent.receive(announcement("a", 2))
    assert agent.recipients(Wants) == ["a"]


@pytest.mark.parametrize("is_fetched", [False, True])
def test_server_relays_an_early_write_once_and_only_when_its_broadcast_arrives(is_fetched):
    def relayed(message):
        server.clear()
        server.receive(message)
        server.run(0.02)
        return [one.pages[0].through for to, one in server.messages(Pages) if to == "dmz"]

    server = FirewalledAgent(Role.HUB)
    assert relayed(broadcast(write(1, delay=Delay(0, 1)))) == [1]
    assert relayed(Pages((write(2),), is_answer=is_fetched, is_early=not is_fetched)) == []
    assert len(server.replica.records("a")) == 2
    delayed = broadcast(write(2, delay=Delay(1, 2)))
    assert (relayed(delayed), relayed(delayed)) == ([2], [])


@pytest.mark.parametrize(("writes", "is_early"), [(1, False), (100, True)])
def test_copy_for_a_confirmation_is_early_only_if_the_broadcast_is_delayed(writes, is_early):
    agent = Agent(**SLOW)
    for port in range(writes):
        agent.call("put_own", service("web", port))
        agent.run(0.01)
    [sent] = agent.call("send_records", "a", [Want(False, OWN, 0, None)], by_stream=False)
    assert sent.envelope.message.is_early == is_early


def test_slow_agent_asks_for_small_pages_and_gets_them():
    slow, peer = Agent(**SLOW), Agent(**SLOW)
    peer.receive(broadcast(*map(write, range(1, 10))))
    slow.replica.limit_pages(1)
    [request] = slow.receive(announcement("a", 9), peer="b")
    [reply] = peer.receive(request.envelope.message, peer="b")
    assert [page.through for page in reply.envelope.message.pages] == [1]
