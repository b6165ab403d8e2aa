"""One server's summary state machine, driven with explicit messages."""

import pytest

from svcmesh.cluster.wan.summaries.codec import (
    Changes,
    Hello,
    Position,
    Positions,
    Want,
    encode,
)
from svcmesh.cluster.wan.summaries.machine import Peer, SummariesConfig
from tests.svcmesh.cluster.wan.summaries.servers import (
    FAR,
    FARTHER,
    ME,
    NEIGHBOUR,
    WALL_MS,
    Counts,
    Server,
    changes_message,
    read,
)

# -- publishing ---------------------------------------------------------------------------------


def test_publisher_sends_to_local_peers_and_one_server_per_remote_datacenter() -> None:
    server = Server(Counts(web=2, db=1))
    sent = server.run(0.1)
    assert [to for to, _ in sent] == [NEIGHBOUR.name, FAR.name]
    messages = [message for _, message in sent if isinstance(message, Changes)]
    assert [one.is_to_pass_on for one in messages] == [False, True]
    assert [(name, entry[:2]) for name, entry in messages[0].changes] == [
        ("db", (1, 1)),
        ("web", (2, 2)),
    ]


def test_only_the_server_with_the_lowest_id_publishes() -> None:
    server = Server(Counts(web=2), Peer("first.dc1", "dc1", "a"), FAR)
    assert server.run(5) == []


def test_nothing_is_sent_with_a_single_datacenter() -> None:
    server = Server(Counts(web=2), NEIGHBOUR)
    assert server.run(5) == []
    server.meet(NEIGHBOUR, FAR)
    assert {to for to, _ in server.run(0.1)} == {NEIGHBOUR.name, FAR.name}


def test_nothing_is_published_until_the_catalog_is_in_sync() -> None:
    server = Server(Counts(web=2))
    server.is_ready = False
    assert server.run(5) == []
    server.is_ready = True
    assert len(server.run(1)) == 2


def test_only_changed_services_are_published_with_a_higher_version() -> None:
    server = Server(Counts(web=2, db=1))
    server.run(2)
    before = dict(server.machine.entries("dc1"))["web"]
    server.set("web", 3)
    (_, message), _ = server.run(0.1)
    assert isinstance(message, Changes)
    assert [(name, entry.instances) for name, entry in message.changes] == [("web", 3)]
    assert message.changes[0][1].version > before.version


def test_reverted_change_is_not_published() -> None:
    server = Server(Counts(web=2))
    server.run(2)
    server.set("web", 3)
    server.set("web", 2)
    assert server.run(2) == []


def test_frequent_changes_are_batched() -> None:
    server = Server(Counts(web=1))
    server.run(2)
    batches = 0
    for number in range(100):
        server.set("web", number + 2)
        batches += len(server.run(0.05)) // 2
    assert 8 <= batches <= 11


def test_publishing_stays_within_the_rate_limit() -> None:
    config = SummariesConfig(push_bytes_per_s=100)
    server = Server(Counts(web=1), config=config)
    server.run(60)
    sent_bytes = 0
    for number in range(100):
        server.set("web", number + 2)
        sent_bytes += sum(len(encode(message, ME.name)) for _, message in server.run(1))
    assert 50 * 100 < sent_bytes < 105 * 100


def test_tombstones_are_dropped_by_the_next_generation() -> None:
    server = Server(Counts(**{f"s{n}": 1 for n in range(600)}))
    server.run(2)
    for n in range(600):
        server.set(f"s{n}", 0)
    messages = [message for _, message in server.run(30) if isinstance(message, Changes)]
    assert server.known("dc1") == {}
    server.set("web", 1)
    messages = [message for _, message in server.run(30) if isinstance(message, Changes)]
    assert [message.after for message in messages] == [0, 0]
    assert [name for name, _ in messages[0].changes] == ["web"]


def test_services_over_the_limit_are_omitted_and_counted() -> None:
    config = SummariesConfig(services_max=2)
    server = Server(Counts(a=1, b=1, c=1), config=config)
    server.run(1)
    assert server.known("dc1") == {"a": 1, "b": 1}
    assert server.machine.metrics["left_out"] == 1


def test_tombstones_do_not_keep_new_services_out() -> None:
    config = SummariesConfig(services_max=1000)
    server = Server(Counts(**{f"s{n}": 1 for n in range(1000)}), config=config)
    server.run(2)
    for n in range(400):
        server.set(f"s{n}", 0)
    server.run(5)
    server.set("web", 1)
    server.run(5)
    assert len(server.known("dc1")) == 601


def test_new_publisher_starts_a_generation_and_keeps_unchanged_versions() -> None:
    first = Peer("first.dc1", "dc1", "a")
    server = Server(Counts(web=1, db=2), first, FAR)
    old = changes_message(0, 2, "db", "web", datacenter="dc1", generation=7 << 60)
    server.receive(old, first)
    server.meet(FAR)
    ((_, message),) = server.run(0.1)
    assert isinstance(message, Changes)
    assert message.generation > old.generation
    assert {name: entry.version for name, entry in message.changes} == {
        "web": 1,
        "db": WALL_MS + 50,
    }


def test_competing_publisher_triggers_rate_limited_new_generations() -> None:
    server = Server(Counts(web=1))
    server.run(5)
    generations = {2**63}
    for number in range(200):
        server.set("web", number + 1)
        rival = changes_message(0, 1, "web", datacenter="dc1", generation=max(generations) + 1)
        server.receive(rival, NEIGHBOUR)
        generations |= {m.generation for _, m in server.run(0.1) if isinstance(m, Changes)}
    assert 3 <= len(generations) <= 5


# -- receiving ----------------------------------------------------------------------------------


def test_consecutive_changes_are_applied() -> None:
    server = Server()
    assert server.receive(changes_message(0, 1, "web")) == []
    assert server.receive(changes_message(1, 2, "db")) == []
    assert server.known() == {"web": 1, "db": 1}


def test_missing_changes_are_requested_once() -> None:
    server = Server()
    server.receive(changes_message(0, 1, "web"))
    assert server.receive(changes_message(2, 3, "db")) == [
        (FAR.name, Want((Position("dc2", 5, 1),)))
    ]
    assert server.receive(changes_message(3, 4, "api")) == []
    assert server.known() == {"web": 1}
    server.receive(changes_message(1, 4, "x", "db", "api"))
    assert server.known() == {"web": 1, "x": 1, "db": 1, "api": 1}


def test_paged_generation_becomes_visible_when_complete() -> None:
    server = Server()
    server.receive(changes_message(0, 1, "old"))
    assert server.receive(changes_message(0, 1, "a", generation=6, latest=2)) == [
        (FAR.name, Want((Position("dc2", 6, 1),)))
    ]
    assert server.known() == {"old": 1}
    server.receive(changes_message(1, 2, "b", generation=6))
    assert server.known() == {"a": 1, "b": 1}


def test_an_earlier_generation_changes_nothing() -> None:
    server = Server()
    server.receive(changes_message(0, 1, "web", generation=6))
    server.receive(changes_message(0, 9, "old", generation=5))
    assert server.known() == {"web": 1}


def test_publisher_relays_remote_changes_to_local_peers() -> None:
    server = Server()
    ((to, message),) = server.receive(changes_message(0, 1, "web", pass_on=True))
    assert (to, message) == (NEIGHBOUR.name, changes_message(0, 1, "web"))
    # Duplicates and messages without the relay flag are not relayed.
    assert server.receive(changes_message(0, 1, "web", pass_on=True)) == []
    assert server.receive(changes_message(1, 2, "db")) == []


def test_changes_of_an_unknown_datacenter_are_dropped() -> None:
    server = Server()
    server.receive(changes_message(0, 1, "web", datacenter="nowhere"))
    assert server.machine.metrics["dropped.summary-of-nobody"] == 1


def test_summary_is_dropped_when_its_datacenter_is_removed_not_when_unreachable() -> None:
    server = Server()
    server.receive(changes_message(0, 1, "web"))
    server.machine.set_peers([ME, NEIGHBOUR], {"dc1", "dc2"}, now=server.now)
    assert server.known() == {"web": 1}
    server.machine.set_peers([ME, NEIGHBOUR], {"dc1"}, now=server.now)
    server.meet(NEIGHBOUR, FAR)
    assert server.known() == {}


def test_changes_over_the_limit_are_dropped_and_counted() -> None:
    server = Server(config=SummariesConfig(entries_max=2))
    server.receive(changes_message(0, 1, "web"))
    assert server.receive(changes_message(1, 4, "a", "b", "c")) == []
    assert server.known() == {"web": 1}
    assert server.machine.metrics["dropped.summary-too-large"] == 1


def test_malformed_message_is_counted() -> None:
    server = Server()
    assert server.machine.handle_message_untrusted(b"\x82\xff", now=0.0) == []
    assert server.machine.metrics["dropped.summary-form"] == 1


# -- repair -------------------------------------------------------------------------------------


def test_anti_entropy_sends_missing_changes_and_is_silent_when_in_sync() -> None:
    one, other = Server(), Server(None, ME, FAR, FARTHER, me=NEIGHBOUR)
    one.receive(changes_message(0, 2, "web", "db"))
    other.receive(changes_message(0, 1, "web"))
    hello = Hello(one.machine._position_hash())
    ((_, positions),) = other.receive(hello, ME)
    ((_, changes),) = one.receive(positions, NEIGHBOUR)
    other.receive(changes, ME)
    assert other.known() == one.known()
    assert other.receive(hello, ME) == []


def test_lagging_server_requests_missing_changes() -> None:
    server = Server()
    server.receive(changes_message(0, 1, "web"))
    ahead = Positions((Position("dc2", 5, 4),))
    assert server.receive(ahead) == [(FAR.name, Want((Position("dc2", 5, 1),)))]
    # No second request yet, because the response may be in flight.
    assert server.receive(ahead, NEIGHBOUR) == []


def test_empty_generation_is_sent() -> None:
    server = Server()
    server.receive(changes_message(0, 0, generation=6))
    (answer,) = server.receive(Want((Position("dc2", 5, 9),)), NEIGHBOUR)
    assert answer == (NEIGHBOUR.name, changes_message(0, 0, generation=6))


def test_changes_from_a_server_that_is_not_a_peer_are_dropped() -> None:
    server = Server()
    server.receive(changes_message(0, 1, "web"), Peer("rival.dc2", "dc2", "z"))
    assert server.known() == {}


def test_only_the_changes_after_a_position_are_sent() -> None:
    server = Server()
    server.receive(changes_message(0, 2, "a", "b"))
    assert server.receive(Want((Position("dc2", 5, 1),))) == [
        (FAR.name, changes_message(1, 2, "b"))
    ]
    assert server.receive(Want((Position("dc2", 5, 2),))) == []


@pytest.mark.parametrize("announced", [(2, 3), (3, 2)])
def test_generation_is_incomplete_until_it_reaches_the_highest_announced_change(announced) -> None:
    server = Server()
    for after, latest in enumerate(announced):
        replies = server.receive(changes_message(after, after + 1, f"s{after}", latest=latest))
        assert len(replies) == (after + 1 < latest)
    ((_, page),) = server.receive(Positions(()), NEIGHBOUR)
    assert (server.known(), page.latest) == ({}, 3)
    server.receive(changes_message(0, 1, "new", generation=6))
    assert server.known() == {"new": 1}


def test_hash_follows_publications_and_ignores_datacenters_without_a_summary() -> None:
    other = Server(None, ME, Peer("x.dc3", "dc3", "a"), me=NEIGHBOUR)
    ((_, empty),) = read(other.machine.handle_timer(now=1, wall_ms=WALL_MS))
    server = Server(Counts(web=1))
    server.receive(changes_message(0, 1, "db"))
    assert server.receive(empty)
    server.meet(NEIGHBOUR)
    server.meet(NEIGHBOUR, FAR)
    assert not server.receive(empty)
    server.run(1)
    assert server.receive(empty)
