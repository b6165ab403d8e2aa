"""One replica whose peers are played by the test."""

from random import Random

import pytest

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.changes import (
    SendCatalog,
)
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.messages import (
    Compare,
    Contested,
    Envelope,
    Page,
    Pages,
    Same,
    Summaries,
    Summary,
    Want,
    Wants,
)
from svcmesh.catalog.replica.replica import Replica
from tests.svcmesh.catalog.replica.rows import Shown, service

OWN = Origin(NodeId("own"), 5)
SOON_S = 0.11
"""Long enough for a round that starts "at once", and much shorter than the usual interval."""
TREE = {"broadcast_peers_max": 1}
SLOW = {"repair_interval_s": 1000.0, "silent_s": 1e6}
"""Settings with which regular rounds do not interfere."""


def page(node, seq, body=None, *, epoch=1, after=None, is_external=False):
    """Return a page with one record, or with the tombstone of service web."""
    key = body_key(body or service("web"), node="db" if is_external else "")
    entry = Entry(key, seq, body and encode_body(body), body, clock=int(is_external))
    after = seq - 1 if after is None else after
    return Page(is_external, Origin(NodeId(node), epoch), 0, 0, after, seq, False, (entry,))


def broadcast(*pages):
    return Pages(pages, is_answer=False)


def announcement(node, through, *, epoch=1):
    summary = Summary(False, Origin(NodeId(node), epoch), through, 0, 0, 0)
    return Summaries((), (summary,), is_answer=False)


class Agent:
    """A replica whose peers have their names as node IDs, and answer `Compare` with `replies`."""

    def __init__(
        self, peers="ab", *, is_synced=True, known=(), servers=(), is_server=False, **settings
    ):
        self.now, self.effects, self.sent, self.shown = 0.0, [], [], Shown()
        self.replies, self.peer_ahead_ms = dict.fromkeys(peers, Same()) if is_synced else {}, 0
        self.replica = Replica(
            ReplicaConfig(**settings), name="own", node_id=OWN.node_id, epoch=OWN.epoch,
            expects_peers=True, known=known, servers=servers, is_server=is_server, now=0.0,
            rng=Random(1),
        )  # fmt: skip
        for peer in peers:
            self.join(peer)
        if is_synced:
            self.run(SOON_S)
            assert self.replica.is_ready
            self.clear()

    def clear(self):
        self.effects, self.sent = [], []

    def note(self, effects):
        self.effects += effects
        for effect in effects:
            self.shown.apply(effect)
            if isinstance(effect, SendCatalog):
                message = effect.envelope.message
                self.sent.append((self.now, effect.to, message))
                if isinstance(message, Compare) and effect.to in self.replies:
                    self.receive(self.replies[effect.to], peer=effect.to)
        return effects

    def call(self, method, *arguments, **keywords):
        return self.note(getattr(self.replica, method)(*arguments, now=self.now, **keywords))

    def join(self, name, node_id=None, *, is_peer=True, **keywords):
        return self.call("member_alive", name, NodeId(node_id or name), is_peer=is_peer, **keywords)

    def receive(self, message, *, peer="a", node_id=None, by_stream=False):
        envelope = Envelope(peer, NodeId(node_id or peer), 77 + self.peer_ahead_ms, message)
        return self.call("handle_envelope", envelope, wall_ms=77, by_stream=by_stream)

    def run(self, duration_s=0.0):
        end_at = self.now + duration_s
        for _ in range(1000):
            if self.replica.next_deadline_at > end_at:
                self.now = end_at
                return
            self.now = max(self.now, self.replica.next_deadline_at)
            self.call("handle_timer", wall_ms=88)
        pytest.fail("the deadline does not advance")

    def messages(self, kind):
        return [(to, message) for _, to, message in self.sent if isinstance(message, kind)]

    def recipients(self, kind):
        return [to for to, _ in self.messages(kind)]

    def facts(self, kind):
        return [effect for effect in self.effects if isinstance(effect, kind)]

    def lose_name(self):
        """Let all peers report that the member "holder" has the local node ID. Peer "a" is last."""
        self.replies["a"] = Contested("id", "holder")
        for _ in range(2):
            for peer in sorted(self.replies, reverse=True):
                self.receive(self.replies["a"], peer=peer)
            self.run(2.01)

    def serves_own_records(self):
        (reply,) = self.receive(Wants((Want(False, OWN, 0, None),)), peer="b")
        return bool(reply.envelope.message.pages)
