"""Which replies complete a first sync, shown with one replica and scripted peers."""

from random import Random

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import CatalogEffect, Route, SendCatalog
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.digest import BUCKETS
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.messages import (
    Buckets,
    CatalogMessage,
    Compare,
    Envelope,
    Page,
    Pages,
    Summaries,
    Summary,
    Want,
    Wants,
)
from svcmesh.catalog.replica.replica import Replica

ALL = tuple(range(BUCKETS))


def summary(node: str, *, is_external: bool = False, floor: int = 0) -> Summary:
    return Summary(is_external, Origin(NodeId(node), 1), through=5, floor=floor, hash=0, loose=0)


def answer(*pages: Page) -> Pages:
    return Pages(pages, is_answer=True, pass_on=False)


def page(node: str, after: int, through: int) -> Page:
    return Page(False, Origin(NodeId(node), 1), 0, 0, after, through, False, ())


class Starting:
    """A new agent that has asked the ready peer "b", and learned that all hash buckets differ."""

    def __init__(self) -> None:
        self.now = 0.0
        self.sent: list[SendCatalog] = []
        self.replica = Replica(
            ReplicaConfig(), name="new", node_id=NodeId("new"), epoch=1, expects_peers=True,
            now=0.0, rng=Random(1),
        )  # fmt: skip
        for peer in "ab":
            self.replica.member_alive(peer, NodeId(peer), is_peer=True, now=0.0)
        self.wait(0.2)
        assert (self.sent[-1].to, type(self.last)) == ("b", Compare)
        self.receive(Buckets((1,) * BUCKETS))

    @property
    def last(self) -> CatalogMessage:
        return self.sent[-1].envelope.message

    def wait(self, duration_s: float) -> None:
        self.now += duration_s
        self._note(self.replica.handle_timer(now=self.now, wall_ms=0))

    def receive(self, message: CatalogMessage, *, peer: str = "b") -> None:
        envelope = Envelope(peer, NodeId(peer), 0, message)
        self._note(self.replica.handle_envelope(envelope, now=self.now, wall_ms=0))

    def receive_summaries(self, *summaries: Summary, buckets: tuple[int, ...] = ALL) -> None:
        self.receive(Summaries(buckets, summaries, is_answer=True))

    def _note(self, effects: list[CatalogEffect]) -> None:
        self.sent += [effect for effect in effects if isinstance(effect, SendCatalog)]


def test_sync_completes_when_the_missing_records_have_arrived() -> None:
    agent = Starting()
    agent.receive_summaries(summary("b"))
    agent.receive(answer(page("b", 0, 3)))
    assert not agent.replica.is_ready
    agent.receive(answer(page("b", 3, 5)))
    assert agent.replica.is_ready


def test_summaries_of_only_some_buckets_do_not_complete_the_sync() -> None:
    agent = Starting()
    agent.receive_summaries(buckets=ALL[1:])
    assert not agent.replica.is_ready


def test_records_of_a_node_that_gossip_has_yet_to_report_delay_the_sync() -> None:
    agent = Starting()
    agent.receive_summaries(summary("unknown"))
    assert not agent.replica.is_ready


def test_empty_reply_does_not_complete_the_sync() -> None:
    agent = Starting()
    agent.receive_summaries(summary("b"))
    agent.receive(answer())
    assert not agent.replica.is_ready


def test_records_requested_from_another_peer_delay_the_sync() -> None:
    agent = Starting()
    agent.receive(Summaries((), (summary("a"),), is_answer=False), peer="a")
    agent.receive_summaries(summary("a"))
    assert not agent.replica.is_ready


def test_full_transfer_of_external_records_delays_the_sync() -> None:
    agent = Starting()
    agent.receive_summaries(summary("b", is_external=True, floor=3))
    assert not agent.replica.is_ready


def test_ready_peer_that_made_contact_is_asked_next() -> None:
    agent = Starting()
    agent.receive_summaries(summary("b"))
    agent.receive(answer())
    for number in range(500):
        agent.replica.member_alive(f"n{number}", NodeId(f"n{number}"), is_peer=True, now=agent.now)
    agent.wait(0.2)
    agent.receive(Compare(1), peer="a")
    agent.wait(0.6)
    agent.wait(0.2)
    assert (agent.sent[-1].to, type(agent.last)) == ("a", Compare)


def test_duplicate_reply_does_not_end_the_transfer() -> None:
    agent = Starting()
    agent.receive_summaries(summary("b"))
    for after, through in ((0, 2), (0, 2), (2, 4)):
        agent.receive(answer(page("b", after, through)))
    assert agent.last == Wants((Want(False, Origin(NodeId("b"), 1), 4, None),))


def test_unanswered_request_is_resent_by_tcp() -> None:
    agent = Starting()
    agent.receive_summaries(summary("b"))
    agent.wait(0.6)
    assert agent.sent[-1].route is Route.STREAM
    assert agent.last == Wants((Want(False, Origin(NodeId("b"), 1), 0, None),))
