"""Which server publishes a datacenter's summary, and how it reacts to a competing one."""

from math import inf

import pytest

from svcmesh.cluster.wan.summaries.codec import Position, Positions
from svcmesh.cluster.wan.summaries.machine import Peer, SummariesConfig
from tests.svcmesh.cluster.wan.summaries.servers import (
    FAR,
    NEIGHBOUR,
    Counts,
    Server,
    changes_message,
)

FIRST = Peer("first.dc1", "dc1", "a")


def test_server_that_is_no_longer_the_publisher_neither_publishes_nor_relays():
    server = Server(Counts(web=1))
    server.meet(FIRST, NEIGHBOUR, FAR)
    assert server.run(5) == []
    assert server.receive(changes_message(0, 1, "web", pass_on=True)) == []


def test_nothing_is_sent_once_the_last_remote_server_has_failed():
    server = Server(Counts(web=1))
    server.meet(NEIGHBOUR)
    assert server.machine.handle_timer(now=5, wall_ms=0) == []
    assert server.machine.next_deadline_at == inf


@pytest.mark.parametrize(("peer", "generations"), [(FIRST, 2), (NEIGHBOUR, 1)])
def test_publisher_starts_a_new_generation_only_after_it_was_replaced(peer, generations):
    server = Server(Counts(web=1))
    server.run(1)
    server.meet(peer, FAR)
    server.meet(FAR)
    server.run(1)
    assert server.machine.metrics["generations"] == generations


def test_new_publisher_discards_an_incomplete_generation_of_its_predecessor():
    server = Server(Counts(web=1), FIRST, FAR)
    server.receive(changes_message(0, 1, "old", datacenter="dc1", latest=2), FIRST)
    server.meet(FAR)
    ((_, published),) = server.run(1)
    ((_, repair),) = server.receive(Positions(()))
    assert repair.changes == published.changes


@pytest.mark.parametrize("by_positions", [False, True])
@pytest.mark.parametrize(
    ("datacenter", "newer_by", "through", "is_rival"),
    [
        ("dc1", 1, 1, True),
        ("dc1", 0, 2, True),
        ("dc1", 0, 1, False),
        ("dc1", -1, 2, False),
        ("dc2", 1, 1, False),
    ],
)
def test_publisher_overtakes_only_a_summary_that_is_ahead_of_its_own(
    datacenter, newer_by, through, is_rival, by_positions
):
    server = Server(Counts(web=1), FAR)
    ((_, own),) = server.run(10)
    generation = own.generation + newer_by
    positions = Positions((Position(datacenter, generation, through),))
    changes = changes_message(0, through, "db", datacenter=datacenter, generation=generation)
    server.receive(positions if by_positions else changes)
    assert server.run(SummariesConfig().generation_pause_s - 1) == []
    server.receive(positions if by_positions else changes)
    assert [one.generation > generation for _, one in server.run(2)] == [True] * is_rival
    assert server.known("dc1") == {"web": 1}


def test_continuous_changes_do_not_postpone_their_publication():
    server, sent = Server(Counts(web=1)), []
    for number in range(10):
        server.set("web", number + 2)
        sent += server.run(0.01)
    assert sent


def test_service_that_came_and_went_between_two_batches_is_not_published():
    server = Server()
    server.run(1)
    server.set("web", 0)
    assert server.run(1) == []


def test_version_increases_even_if_the_clock_is_set_back():
    server = Server(Counts(web=1))
    server.run(1)
    before = dict(server.machine.entries("dc1"))["web"]
    server.set("web", 2)
    server.machine.handle_timer(now=2, wall_ms=0)
    assert dict(server.machine.entries("dc1"))["web"].version > before.version
