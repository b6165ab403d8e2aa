"""One agent's side of anti-entropy."""

from math import inf
from random import Random

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import (
    Buckets,
    CatalogMessage,
    Compare,
    ExternalPage,
    Page,
    Pages,
    Same,
    Summaries,
    Summary,
    SyncPhase,
    WantExternal,
    Wants,
)
from svcmesh.catalog.replica.repair.anti_entropy import AntiEntropy
from svcmesh.catalog.replica.repair.requests import Requests
from svcmesh.catalog.replica.repair.syncing import SyncState
from tests.svcmesh.catalog.replica.local_states import ALL_BUCKETS, EPOCH, LocalState

READY, STARTING = SyncPhase.READY, SyncPhase.STARTING


class Agent:
    """The node "me". Each method that passes it a message returns the messages that it sends."""

    def __init__(self, *, is_syncing: bool = False, peers: str = "a", **settings: int) -> None:
        config = ReplicaConfig(**settings)
        self.now = 0.0
        self.peers = list(peers)
        self.state = LocalState(config)
        self.sync = SyncState(
            config, peers=lambda: self.peers, epoch_of=lambda _: EPOCH, expects_peers=is_syncing,
            known=(), servers=(), is_server=False, now=0.0,
        )  # fmt: skip
        self._sent: list[CatalogMessage] = []
        self.requests = Requests(lambda _peer, message, _by_stream: self._sent.append(message))
        self.protocol = AntiEntropy(
            config, self.state, requests=self.requests, progress=self.sync, rng=Random(1)
        )

    def agrees(self, peer: str = "a") -> bool | None:
        result = self.protocol.agreements.peers.get(peer)
        return None if result is None else result.agrees

    def start_round(self, peer: str = "a") -> Compare:
        self.protocol.start_round(peer, now=self.now)
        return self._sent[-1]

    def receive(self, message: CatalogMessage, peer: str = "a") -> list[CatalogMessage]:
        protocol, now, self._sent = self.protocol, self.now, []
        self.requests.handle_message(peer, message, now=now)
        match message:
            case Buckets():
                protocol.handle_buckets(peer, NodeId(peer), message, now=now)
            case Pages():
                protocol.handle_answer(peer, message.pages, now=now)
            case _:
                handlers = {
                    Compare: protocol.handle_compare,
                    Same: protocol.handle_same,
                    Summaries: protocol.handle_summaries,
                    Wants: protocol.handle_wants,
                    WantExternal: protocol.handle_want_external,
                    ExternalPage: protocol.handle_external_page,
                }
                handlers[type(message)](peer, message, now=now)
        return self._sent[:]

    def buckets(self, differing=ALL_BUCKETS, phase: SyncPhase = READY) -> Buckets:
        """Return a reply that differs from the local hashes in these buckets."""
        hashes = self.state.digest.buckets[:]
        for number in differing:
            hashes[number] ^= 1
        return Buckets(tuple(hashes), phase)

    def find_difference(
        self, differing=ALL_BUCKETS, phase: SyncPhase = READY, peer: str = "a"
    ) -> list[CatalogMessage]:
        """Start a round, and receive the peer's bucket hashes."""
        self.start_round(peer)
        return self.receive(self.buckets(differing, phase), peer)

    def receive_summaries(self, *summaries: Summary, buckets=ALL_BUCKETS) -> list[CatalogMessage]:
        return self.receive(Summaries(tuple(buckets), summaries, is_answer=True))

    def receive_announcement(self, *summaries: Summary, peer: str = "a") -> list[CatalogMessage]:
        return self.receive(Summaries((), summaries, is_answer=False), peer)

    def receive_pages(self, *pages: Page, peer: str = "a") -> list[CatalogMessage]:
        return self.receive(Pages(pages, is_answer=True), peer)

    def give_up_requests(self) -> None:
        """Let the pending requests time out by UDP and by TCP."""
        while self.requests.deadline_at < inf:
            self.now = self.requests.deadline_at
            self.requests.handle_timer(now=self.now)
