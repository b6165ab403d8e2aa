"""A host that moves to another pool with its name and address does not merge the two pools."""

import pytest

from gossip.serf.events import PeerReplaced
from gossip.swim.boundary import ANOTHER_POOL, IGNORE_S
from gossip.swim.effects import OpenPushPull, PingedWhileAlone
from gossip.wire.messages import Ack, Alive, ErrorReply, PushPull
from gossip.wire.serf_values import encode_tags
from tests.gossip.machines import (
    ME,
    Bench,
    address,
    alive,
    dead,
    messages,
    name,
    node,
    of_type,
    ping,
    suspect,
)


def host(number, identity, incarnation=1):
    return node(number, incarnation)._replace(meta=encode_tags({"id": identity}))


FORMER_SELF = host(9, "former")._replace(name=ME)


@pytest.fixture
def bench():
    """A member whose only peer is m2. The old pool's member is m1, which sends the pings."""
    bench = Bench(tags={"id": "new"}, identity_tag="id")
    bench.receive(alive(2, tags={"id": "two"}))
    return bench


def sync(bench, *nodes):
    reply, _ = bench.machine.handle_push_pull(
        PushPull(False, nodes), source=address(1), now=bench.now
    )
    return reply


def acks(bench):
    """Return whether m1 gets an ack by UDP, and by TCP."""
    by_udp = of_type(Ack, messages(bench.receive(ping(1), source=address(1))))
    return bool(by_udp), bench.machine.handle_tcp_ping(ping(1), now=bench.now) is not None


def test_ack_to_a_non_member_carries_no_rumors(bench):
    assert list(map(type, messages(bench.receive(ping(1), source=address(1))))) == [Ack]


@pytest.mark.parametrize("namesake", [(), (host(2, "another"),)])
def test_sync_for_a_former_host_is_refused_and_its_pool_is_ignored_for_a_while(bench, namesake):
    assert sync(bench, FORMER_SELF, host(1, "one"), *namesake) == ErrorReply(ANOTHER_POOL)
    assert (bench.machine.member(name(1)), acks(bench)) == (None, (False, False))
    assert messages(bench.receive(ping(1), source=address(2)))

    bench.run_for(IGNORE_S + 1)
    assert acks(bench) == (True, True)


def test_sync_for_a_former_host_is_merged_if_it_has_a_known_peer(bench):
    assert isinstance(sync(bench, FORMER_SELF, host(1, "one"), host(2, "two")), PushPull)
    assert bench.machine.member(name(1)) is not None


def test_join_ends_the_ignoring_of_a_refused_pool(bench):
    sync(bench, FORMER_SELF, host(1, "one"))
    bench.exchange(PushPull(True, (FORMER_SELF, host(1, "one")._replace(state=2))))
    assert acks(bench) == (True, True)


def test_unknown_accuser_gets_no_refutation_but_one_request_for_its_members(bench):
    effects = [
        effect
        for incarnation in (5, 9)
        for effect in bench.receive(suspect(ME, incarnation, "m1"), source=address(1))
    ]
    assert of_type(Alive, messages(effects)) == []
    pulls = [(pull.to, pull.state) for pull in of_type(OpenPushPull, effects)]
    assert pulls == [(address(1), PushPull(False, ()))]


@pytest.mark.parametrize(("sender", "identity"), [(2, "two"), (3, "another")])
def test_new_host_replaces_a_member_only_through_another_member(bench, sender, identity):
    bench.receive(alive(2, 5, tags={"id": "another"}), source=address(sender))
    assert bench.machine.member(name(2)).tags["id"] == identity


@pytest.mark.parametrize(("identity", "is_pushed"), [("two", True), ("another", False)])
def test_redial_requires_the_identity_of_the_failed_member(bench, identity, is_pushed):
    bench.receive(dead(name(2), 1, "x"))
    pull = next(one for one in of_type(OpenPushPull, bench.run_for(60)) if one.state.join)
    reply = PushPull(True, (host(2, identity, 5),))
    effects = bench.machine.handle_push_pull_reply(pull.stream_id, reply, now=bench.now)
    assert bool(of_type(OpenPushPull, effects)) is is_pushed


@pytest.mark.parametrize(
    ("found", "is_replaced"),
    [(host(2, "another", 5), True), (host(2, "another", 5)._replace(port=1), False)],
)
def test_only_a_new_host_with_the_same_name_and_address_is_redialed_again(
    bench, found, is_replaced
):
    bench.receive(dead(name(2), 1, "x"))
    pull = next(one for one in of_type(OpenPushPull, bench.run_for(60)) if one.state.join)
    reply = PushPull(True, (found,))
    effects = bench.machine.handle_push_pull_reply(pull.stream_id, reply, now=bench.now)
    assert [one.member.name for one in of_type(PeerReplaced, effects)] == [name(2)] * is_replaced
    assert bool(bench.machine.failed_peers()) is is_replaced


def test_only_a_member_without_peers_reports_a_probe(bench):
    assert not of_type(PingedWhileAlone, bench.receive(ping(1), source=address(1)))
    effects = Bench().receive(ping(1), source=address(1))
    assert of_type(PingedWhileAlone, effects) == [PingedWhileAlone(address(1))]
