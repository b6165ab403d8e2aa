"""Records that a server forwards for clients behind a firewall. See also `test_delivery.py`."""

import pytest
from msgspec.structs import replace

from gossip.swim.hubs.fanout import RETAINED_S
from gossip.swim.hubs.topology import Role
from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.replica.changes import SendCatalog
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Pages, Relay, Summaries
from svcmesh.catalog.replica.sending.hub_relay import RECAP_DELAY_S
from tests.svcmesh.catalog.replica import local_states
from tests.svcmesh.catalog.replica.firewalled import CLIENTS, FirewalledAgent
from tests.svcmesh.catalog.replica.rows import service
from tests.svcmesh.catalog.replica.scripted import SOON_S, broadcast, page

WEB = service("web")
LARGE = ServiceRecord("large", "large", tags=("x" * 3000,))


@pytest.fixture
def hub():
    return FirewalledAgent(Role.HUB)


def pages_to(hub, peer):
    messages = (message for to, message in hub.messages(Pages | Relay) if to == peer)
    return [one for message in messages for one in message.pages]


def versions_to(hub, peer):
    messages = (message for to, message in hub.messages(Summaries) if to == peer)
    return [(one.origin.node_id, one.through) for message in messages for one in message.summaries]


def largest_message_bytes(hub):
    return max(len(effect.payload) for effect in hub.facts(SendCatalog))


@pytest.mark.parametrize(("age_s", "is_repeated"), [(RETAINED_S, True), (RETAINED_S + 1, False)])
@pytest.mark.parametrize("is_external", [False, True])
@pytest.mark.parametrize("path", ["direct", "through another client", "tree"])
def test_recent_writes_of_a_new_dependent_are_broadcast_again(
    path, is_external, age_s, is_repeated
):
    hub = FirewalledAgent(Role.HUB, is_large=path == "tree")
    written, other = page("a", 1, WEB, is_external=is_external), page("b", 1, WEB)
    message = Relay(1, 0, 1, (written, other)) if path == "tree" else broadcast(written, other)
    hub.receive(message, peer="a" if path == "direct" else "c")
    hub.run(age_s - SOON_S)
    hub.clear()
    hub.set_role("a", Role.DEPENDENT)
    hub.run(SOON_S)
    receiver = hub.tree.parent("own") if path == "tree" else "b"
    assert pages_to(hub, receiver) == ([written] if is_repeated else [])


def test_new_tags_of_an_ordinary_client_repeat_none_of_its_writes(hub):
    hub.receive(broadcast(page("a", 1, WEB)))
    hub.set_role("a", Role.ORDINARY)
    assert pages_to(hub, "b") == []


def test_duplicate_page_is_not_forwarded(hub):
    written = page("dmz", 1, WEB)
    for peer in "dmz", "server", "dmz":
        hub.receive(broadcast(written), peer=peer)
        hub.run(SOON_S)
    assert pages_to(hub, "a") == pages_to(hub, "dmz") == [written]


def test_page_with_many_records_is_forwarded_whole_in_datagrams(hub):
    written = local_states.page("a", 0, 200)
    hub.receive(broadcast(written))
    hub.run(0.5)
    assert (
        tuple(entry for part in pages_to(hub, "dmz") for entry in part.entries) == written.entries
    )
    assert largest_message_bytes(hub) <= ReplicaConfig().datagram_bytes_max
    assert hub.messages(Summaries) == []


@pytest.mark.parametrize("is_external", [False, True])
@pytest.mark.parametrize(("writer", "receiver"), [("a", "dmz"), ("dmz", "a")])
def test_record_larger_than_a_datagram_is_only_announced(hub, writer, receiver, is_external):
    hub.receive(broadcast(page(writer, 1, LARGE, is_external=is_external)), peer=writer)
    hub.run(SOON_S)
    assert (hub.messages(Pages), versions_to(hub, receiver)) == ([], [(writer, 1)])


def test_large_record_of_the_server_is_announced_to_its_dependents(hub):
    hub.call("put_own", LARGE)
    hub.run(SOON_S)
    assert versions_to(hub, "dmz") == [("own", 1)]


def test_page_of_a_full_transfer_is_only_announced(hub):
    hub.receive(Pages((replace(page("a", 1, WEB), is_full=True),), is_answer=True))
    hub.run(SOON_S)
    assert (pages_to(hub, "dmz"), versions_to(hub, "dmz")) == ([], [("a", 1)])


def test_recap_has_the_latest_versions_and_is_not_postponed_by_further_writes(hub):
    for seq in 1, 2:
        hub.receive(broadcast(page("a", seq, WEB)))
        hub.run(0.6 * RECAP_DELAY_S)
    assert versions_to(hub, "c") == [("a", 2)]
    hub.receive(broadcast(page("b", 1, WEB)), peer="b")
    hub.run(5 * RECAP_DELAY_S)
    assert versions_to(hub, "c") == [("a", 2), ("b", 1)]


def test_recap_of_many_writers_is_split_into_datagrams(hub):
    writers = [f"{number:036}" for number in range(60)]
    for writer in writers:
        hub.receive(broadcast(local_states.page(writer, 0, 1, is_external=True)))
    hub.run(RECAP_DELAY_S)
    assert versions_to(hub, "b") == [(writer, 1) for writer in writers]
    assert largest_message_bytes(hub) <= ReplicaConfig().datagram_bytes_max


@pytest.mark.parametrize(
    ("changed", "role", "recipients"),
    [
        pytest.param(CLIENTS[2:], Role.DEPENDENT, ["a", "b"], id="two ordinary clients"),
        pytest.param(CLIENTS[1:], Role.DEPENDENT, [], id="one ordinary client"),
        pytest.param(["c"], Role.HUB, [], id="another hub sorts first"),
        pytest.param(["dmz"], Role.ORDINARY, [*CLIENTS, "dmz"], id="no dependent"),
    ],
)
def test_first_hub_sends_recaps_if_there_are_two_ordinary_clients(hub, changed, role, recipients):
    for name in changed:
        hub.set_role(name, role)
    hub.receive(broadcast(page("a", 1, WEB)))
    hub.run(RECAP_DELAY_S)
    assert sorted(hub.recipients(Summaries)) == sorted(recipients)
